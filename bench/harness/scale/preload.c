/*
 * Preloaded into the nodes of `bench/run scale`. It puts them on the clock that clock.py sets, and
 * counts what they send over UDP.
 *
 * libfaketime cannot replace it. Debian's build leaves the futex timeouts of Rust's standard library
 * alone, and changes its speed at once only if every reading of the clock also reads a file.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/futex.h>
#include <sched.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000LL
/* A futex wait notices a faster clock after at most this much real time. */
#define RECHECK_NS (2 * NS_PER_S)

/* The file that all nodes map. `_Page` in clock.py describes the fields. */
static struct {
    _Atomic int64_t version, real_origin_ns, node_origin_ns, slowdown, wall_offset_ns;
    _Atomic int64_t processes, udp_packets, udp_bytes;
} *page;

static int (*libc_clock_gettime)(clockid_t, struct timespec *);
static int (*libc_epoll_wait)(int, struct epoll_event *, int, int);
static ssize_t (*libc_sendmsg)(int, const struct msghdr *, int);
static long (*libc_syscall)(long, ...);

/* Also runs on first use, since the allocator may read the clock before this constructor's turn. */
__attribute__((constructor)) static void attach(void) {
    if (page) return;
    libc_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    libc_epoll_wait = dlsym(RTLD_NEXT, "epoll_wait");
    libc_sendmsg = dlsym(RTLD_NEXT, "sendmsg");
    libc_syscall = dlsym(RTLD_NEXT, "syscall");
    const char *path = getenv("BENCH_CLOCK");
    int file = path ? open(path, O_RDWR) : -1;
    page = mmap(NULL, sizeof *page, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (page == MAP_FAILED) {
        perror("failed to map BENCH_CLOCK");
        _exit(EXIT_FAILURE);
    }
    close(file);
    page->processes++;
}

static int64_t to_ns(struct timespec time) { return time.tv_sec * NS_PER_S + time.tv_nsec; }

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){.tv_sec = ns / NS_PER_S, .tv_nsec = ns % NS_PER_S};
}

static int64_t node_ns(void) {
    for (;; sched_yield()) {
        int64_t version = page->version;
        struct timespec real;
        libc_clock_gettime(CLOCK_MONOTONIC, &real);
        int64_t ns = page->node_origin_ns + (to_ns(real) - page->real_origin_ns) / page->slowdown;
        if (version % 2 == 0 && version == page->version) return ns;
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    attach();
    switch (clock) {
    case CLOCK_MONOTONIC:
        *time = from_ns(node_ns());
        return 0;
    case CLOCK_REALTIME:
        *time = from_ns(node_ns() + page->wall_offset_ns);
        return 0;
    default:
        return libc_clock_gettime(clock, time);
    }
}

/* The slowdown changes only during a pause, and a pause ends this wait with EINTR. */
int epoll_wait(int poller, struct epoll_event *events, int capacity, int timeout_ms) {
    attach();
    int64_t real_ms = timeout_ms < 0 ? -1 : timeout_ms * page->slowdown;
    return libc_epoll_wait(poller, events, capacity, real_ms < INT_MAX ? real_ms : INT_MAX);
}

ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    attach();
    ssize_t bytes = libc_sendmsg(socket, message, flags);
    /* Only datagrams name their destination. */
    if (bytes >= 0 && message->msg_namelen) {
        page->udp_packets++;
        page->udp_bytes += bytes;
    }
    return bytes;
}

/* Waits on a futex until the nodes' clock reaches `deadline_ns`. */
static long wait_until(long futex, long flags, long expected, int64_t deadline_ns) {
    int64_t left_ns;
    while ((left_ns = deadline_ns - node_ns()) > 0) {
        int64_t slowdown = page->slowdown;
        if (slowdown > 1) left_ns = left_ns < RECHECK_NS / slowdown ? left_ns * slowdown : RECHECK_NS;
        struct timespec timeout = from_ns(left_ns);
        long result = libc_syscall(SYS_futex, futex, FUTEX_WAIT | flags, expected, &timeout);
        if (result != -1 || errno != ETIMEDOUT) return result;
    }
    errno = ETIMEDOUT;
    return -1;
}

long syscall(long number, ...) {
    attach();
    va_list rest;
    va_start(rest, number);
    long first = va_arg(rest, long), second = va_arg(rest, long), third = va_arg(rest, long);
    long fourth = va_arg(rest, long), fifth = va_arg(rest, long), sixth = va_arg(rest, long);
    va_end(rest);

    if (number == SYS_futex && fourth) {
        const struct timespec *timeout = (const struct timespec *)fourth;
        long flags = second & FUTEX_PRIVATE_FLAG;
        switch ((int)(second & ~flags)) {
        case FUTEX_WAIT: /* parking_lot passes a duration. */
            return wait_until(first, flags, third, node_ns() + to_ns(*timeout));
        case FUTEX_WAIT_BITSET: /* The standard library passes a monotonic time. */
            return wait_until(first, flags, third, to_ns(*timeout));
        }
    }
    return libc_syscall(number, first, second, third, fourth, fifth, sixth);
}
