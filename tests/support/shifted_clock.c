/* Advances the clocks of a process by the seconds in the file $SHIFTED_CLOCK_FILE. Use it with LD_PRELOAD.
 * All programs get another wall clock. Only Python also gets another monotonic clock, unless
 * $SHIFTED_CLOCK_WALL_ONLY is set. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)

static const volatile long long *offset_s;
static int shifts_monotonic;

__attribute__((constructor)) static void map_offset(void) {
    int file = open(getenv("SHIFTED_CLOCK_FILE"), O_RDONLY);
    void *page = mmap(NULL, sizeof *offset_s, PROT_READ, MAP_SHARED, file, 0);
    close(file);
    offset_s = page == MAP_FAILED ? NULL : page;
    shifts_monotonic = dlsym(RTLD_DEFAULT, "Py_Initialize") && !getenv("SHIFTED_CLOCK_WALL_ONLY");
}

static long long shift(clockid_t id) {
    int is_wall = id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE;
    int is_monotonic = id == CLOCK_MONOTONIC || id == CLOCK_MONOTONIC_COARSE || id == CLOCK_BOOTTIME;
    return offset_s && (is_wall || (is_monotonic && shifts_monotonic)) ? *offset_s : 0;
}

/* The kernel needs deadlines by its own clocks. */
static struct timespec unshifted(clockid_t id, const struct timespec *at) {
    long long seconds = at->tv_sec - shift(id);
    return (struct timespec){seconds > 0 ? seconds : 0, at->tv_nsec};
}

int clock_gettime(clockid_t id, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(id, now);
    now->tv_sec += shift(id);
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    REAL(gettimeofday);
    int result = real(now, zone);
    now->tv_sec += shift(CLOCK_REALTIME);
    return result;
}

time_t time(time_t *copy) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return copy ? (*copy = now.tv_sec) : now.tv_sec;
}

int clock_nanosleep(clockid_t id, int flags, const struct timespec *at, struct timespec *rest) {
    REAL(clock_nanosleep);
    struct timespec until = flags & TIMER_ABSTIME ? unshifted(id, at) : *at;
    return real(id, flags, &until, rest);
}

int sem_clockwait(sem_t *semaphore, clockid_t id, const struct timespec *at) {
    REAL(sem_clockwait);
    struct timespec until = unshifted(id, at);
    return real(semaphore, id, &until);
}

/* The condition hides its clock, but only a time of the wall clock is this large. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *lock, const struct timespec *at) {
    REAL(pthread_cond_timedwait);
    struct timespec until = unshifted(at->tv_sec > 1700000000 ? CLOCK_REALTIME : CLOCK_MONOTONIC, at);
    return real(condition, lock, &until);
}
