// Stands between a member and the C library, and lets the wall clock go as many seconds ahead as a file says. Compiled by clocks.rs when it is needed.
//
// Only the wall clock: what is measured by the monotonic clock goes on. No function of the C library is called before that is ready, because
// allocators look at the clock while they begin.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

typedef int wait_until(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);

static volatile int64_t *file;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("PINTLE_JEPSEN_CLOCK");
    int opened = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (opened < 0) return;
    void *page = mmap(NULL, sizeof *file, PROT_READ, MAP_SHARED, opened, 0);
    if (page != MAP_FAILED) file = page;
    close(opened);
}

static int64_t ahead(void) { return file ? *file : 0; }

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += ahead();
    return failed;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    (void)zone;
    struct timespec precise;
    int failed = clock_gettime(CLOCK_REALTIME, &precise);
    now->tv_sec = precise.tv_sec;
    now->tv_usec = precise.tv_nsec / 1000;
    return failed;
}

time_t time(time_t *kept) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (kept) *kept = now.tv_sec;
    return now.tv_sec;
}

// The kernel, which wakes the thread, knows only the right time. A deadline that was made before a jump is left as it is.
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex, const struct timespec *restrict until) {
    struct timespec right = *until, now;
    syscall(SYS_clock_gettime, CLOCK_REALTIME, &now);
    int64_t by = ahead(), left = until->tv_sec - now.tv_sec;
    if ((by > 0 && left > by / 2) || (by < 0 && left < by / 2)) right.tv_sec -= by;
    // Threads may wait before the constructor has run.
    static wait_until *real;
    if (!real) real = (wait_until *)dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    return real(condition, mutex, &right);
}
