/* Lets scripts/bench/backups move the clocks of a program that preloads this library.
 *
 * The file BENCH_CLOCK holds 64-bit numbers. The first is the shift in nanoseconds. With BENCH_NODE
 * set, the monotonic clock and the timeouts of futexes move too. Each further number then belongs
 * to a thread that works for a target: BUSY, or the shift with which it last found nothing to do.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>

#define SECOND 1000000000L
/* The longest pause between two rounds of such a thread. A longer wait is part of its work. */
#define POLL_MAX (SECOND / 2)
/* How often such a thread checks for a new shift. */
#define LOOK_EVERY (SECOND / 1000)

enum { SLOTS = 32, FREE = 0, BUSY = 1 };

static volatile long *shared;
static int is_node;
static pthread_key_t own_slot;
static int (*next_clock)(clockid_t, struct timespec *);
static long (*next_syscall)(long, ...);

static void release(void *slot) { *(long *)slot = FREE; }

__attribute__((constructor)) static void start(void)
{
    next_clock = dlsym(RTLD_NEXT, "clock_gettime");
    next_syscall = dlsym(RTLD_NEXT, "syscall");
    int file = open(getenv("BENCH_CLOCK"), O_RDWR | O_CLOEXEC);
    shared = mmap(NULL, SLOTS * sizeof(long), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    is_node = getenv("BENCH_NODE") != NULL;
    if (shared == MAP_FAILED || pthread_key_create(&own_slot, release))
        abort();
}

static long count(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }

static struct timespec split(long time) { return (struct timespec){time / SECOND, time % SECOND}; }

int clock_gettime(clockid_t clock, struct timespec *time)
{
    int failed = next_clock(clock, time);
    if (!failed && (clock == CLOCK_REALTIME || (is_node && clock == CLOCK_MONOTONIC)))
        *time = split(count(time) + shared[0]);
    return failed;
}

static volatile long *slot_of_thread(void)
{
    char name[16];
    long *slot = pthread_getspecific(own_slot);
    if (slot || prctl(PR_GET_NAME, name) || (strcmp(name, "archive") && strcmp(name, "backup")))
        return slot;
    for (int i = 1; i < SLOTS; i++)
        if (__sync_bool_compare_and_swap(shared + i, FREE, BUSY)) {
            pthread_setspecific(own_slot, (void *)(shared + i));
            return shared + i;
        }
    abort();
}

/* Rust waits with FUTEX_WAIT_BITSET until a time of the monotonic clock. */
long syscall(long number, ...)
{
    long a[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++)
        a[i] = va_arg(list, long);
    va_end(list);
    if (!is_node || number != SYS_futex || ((int)a[1] & FUTEX_CMD_MASK) != FUTEX_WAIT_BITSET || !a[3])
        return next_syscall(number, a[0], a[1], a[2], a[3], a[4], a[5]);
    volatile long *slot = slot_of_thread();
    for (;;) {
        struct timespec now;
        next_clock(CLOCK_MONOTONIC, &now);
        long shift = shared[0], left = count((struct timespec *)a[3]) - shift - count(&now);
        int is_idle = slot && left > 0 && left <= POLL_MAX, is_cut = is_idle && left > LOOK_EVERY;
        if (is_idle)
            *slot = shift;
        struct timespec until = split(count(&now) + (is_cut ? LOOK_EVERY : left > 0 ? left : 0));
        long result = next_syscall(number, a[0], a[1], a[2], &until, a[4], a[5]);
        if (is_cut && result < 0 && errno == ETIMEDOUT)
            continue;
        if (slot)
            *slot = BUSY;
        return result;
    }
}
