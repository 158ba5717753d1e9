from raftlog.testing.django import RaftInlineTestCase


class WalletTests(RaftInlineTestCase):
    def test_a_wallet_cannot_be_overdrawn(self):
        assert self.client.post("/api/wallets/ada?amount=5").json() == 5
        assert self.client.post("/api/wallets/ada?amount=-6").status_code == 409
        assert self.client.get("/api/wallets/ada").json() == 5
