"""Connections between nodes (WebSockets), and between an application process and its node (a Unix socket).

- The protocol, without I/O: close_codes, frames, frame_cipher, frame_mac, handshake, framing and websocket.
- Inbound: daphne and consumers accept WebSockets, local accepts Unix sockets, and service handles their messages.
- Outbound: connection opens a message_socket, for peer_channel (to a peer) or client (from an application process).
"""
