/* delay FILE PORT...
 *
 * Forwards 127.0.0.2:PORT to 127.0.0.1:PORT, and delays the data in each direction. It is written in C so that it
 * takes little CPU time from the systems that are measured. FILE holds a `struct shared`, which network.py also maps.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define MAX_FD 4096
#define SECOND 1000000000LL

/* Times are in nanoseconds. */
static volatile struct shared { int64_t delay, messages, total_lateness; } *shared;
/* The queue of data that is under way. A size of 0 closes the connection. */
static struct message { struct message *next; int64_t due; int to, size, sent; char data[]; } *first, *last;
static int other_end[MAX_FD], has_ended[MAX_FD], port_of_listener[MAX_FD], poller, one = 1;

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

static void watch(int fd) {
    struct epoll_event event = {EPOLLIN, {.fd = fd}};
    epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event);
}

/* Return 127.0.0.HOST:PORT, which is valid until the next call. */
static struct sockaddr *address(int host, int port) {
    static struct sockaddr_in in = {AF_INET};
    in.sin_port = htons(port);
    in.sin_addr.s_addr = htonl(0x7f000000 + host);
    return (struct sockaddr *)&in;
}

static void join(int fd, int other) {
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    other_end[fd] = other;
    has_ended[fd] = 0;
    watch(fd);
}

static void accept_from(int listener) {
    int in = accept(listener, 0, 0), out = socket(AF_INET, SOCK_STREAM, 0), size = sizeof(struct sockaddr_in);
    /* Connect from 127.0.0.2, because Galera calls back the address that it sees. */
    if (in < 0 || out >= MAX_FD || bind(out, address(2, 0), size)
        || connect(out, address(1, port_of_listener[listener]), size)) {
        close(in);
        close(out);
        return;
    }
    join(in, out);
    join(out, in);
}

static void receive(int fd) {
    static char data[65536];
    if (has_ended[fd]) return;
    int size = recv(fd, data, sizeof data, MSG_DONTWAIT);
    if (size < 0 && errno == EAGAIN) return;
    if (size <= 0) {
        size = 0;
        has_ended[fd] = has_ended[other_end[fd]] = 1;
        epoll_ctl(poller, EPOLL_CTL_DEL, fd, 0);
        epoll_ctl(poller, EPOLL_CTL_DEL, other_end[fd], 0);
    }
    struct message *message = malloc(sizeof *message + size);
    *message = (struct message){0, now() + shared->delay, other_end[fd], size, 0};
    memcpy(message->data, data, size);
    if (first) last->next = message; else first = message;
    last = message;
}

static void deliver(void) {
    for (struct message *each; (each = first) && each->due <= now(); free(each)) {
        if (each->size) {
            shared->total_lateness += now() - each->due;
            int sent = send(each->to, each->data + each->sent, each->size - each->sent, MSG_DONTWAIT | MSG_NOSIGNAL);
            if (sent < 0 ? errno == EAGAIN : (each->sent += sent) < each->size) {
                each->due = now() + SECOND / 10000;  /* the socket's buffer is full */
                return;
            }
            shared->messages++;
        } else {
            close(other_end[each->to]);
            close(each->to);
        }
        first = each->next;
    }
}

int main(int count, char **arguments) {
    shared = mmap(0, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open(arguments[1], O_RDWR), 0);
    setpriority(PRIO_PROCESS, 0, -15);  /* a real network does not wait for a core */
    poller = epoll_create1(0);
    int timer = timerfd_create(CLOCK_MONOTONIC, 0);
    watch(timer);
    for (int n = 2; n < count; n++) {
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        port_of_listener[fd] = atoi(arguments[n]);
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
        if (bind(fd, address(2, port_of_listener[fd]), sizeof(struct sockaddr_in)) || listen(fd, 128)) return 1;
        watch(fd);
    }
    for (int64_t armed = 0;;) {
        struct epoll_event ready[64];
        for (int n = epoll_wait(poller, ready, 64, -1); n-- > 0;) {
            int fd = ready[n].data.fd;
            if (fd != timer) port_of_listener[fd] ? accept_from(fd) : receive(fd);
        }
        deliver();
        int64_t due = first ? first->due : 0;
        if (due != armed) {
            struct itimerspec time = {{0, 0}, {due / SECOND, due % SECOND}};
            timerfd_settime(timer, TFD_TIMER_ABSTIME, &time, 0);
            armed = due;
        }
    }
}
