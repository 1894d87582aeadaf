// A library for /etc/ld.so.preload that adds the seconds in OFFSET_FILE to the wall clock of each program that loads it.
//
// Programs in Go, such as restic and Pebble, call the vDSO directly, so replacing libc's functions would miss them. The library
// therefore redirects the vDSO's functions, in the process's private copy of it. The machine's clock is not touched, and
// neither are the monotonic clock and the times of files. It works for dynamically linked programs on x86-64.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// All processes map the same file, so they see a step at the same moment.
static const volatile int64_t *offset_s;

static int shifted_clock_gettime(clockid_t clock, struct timespec *now) {
    if (syscall(SYS_clock_gettime, clock, now) != 0) return -errno;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now->tv_sec += *offset_s;
    return 0;
}

static int shifted_gettimeofday(struct timeval *now, void *zone) {
    if (syscall(SYS_gettimeofday, now, zone) != 0) return -errno;
    if (now) now->tv_sec += *offset_s;
    return 0;
}

static time_t shifted_time(time_t *copy) {
    time_t now = syscall(SYS_time, NULL) + *offset_s;
    if (copy) *copy = now;
    return now;
}

// A program that kept the real time would fail the year in a way that is hard to understand.
static void fail(const char *what) {
    fprintf(stderr, "%s: cannot shift the clock: %s: %m\n", program_invocation_name, what);
    _exit(125);
}

// Overwrites the start of a function of the vDSO with a jump. The kernel aligns those functions to 16 bytes.
static void redirect(int memory, const char *name, void *replacement) {
    void *vdso = dlopen("linux-vdso.so.1", RTLD_NOW | RTLD_NOLOAD);
    void *function = vdso ? dlsym(vdso, name) : NULL;
    // movabs $replacement, %rax; jmp *%rax
    unsigned char jump[12] = {0x48, 0xb8, [10] = 0xff, 0xe0};
    memcpy(jump + 2, &replacement, sizeof replacement);
    if (!function || pwrite(memory, jump, sizeof jump, (off_t)function) != sizeof jump) fail(name);
}

__attribute__((constructor)) static void shift_clock(void) {
    int file = open(OFFSET_FILE, O_RDONLY);
    offset_s = mmap(NULL, sizeof *offset_s, PROT_READ, MAP_SHARED, file, 0);
    if (offset_s == MAP_FAILED) fail(OFFSET_FILE);
    close(file);

    int memory = open("/proc/self/mem", O_WRONLY);
    if (memory < 0) fail("/proc/self/mem");
    redirect(memory, "__vdso_clock_gettime", shifted_clock_gettime);
    redirect(memory, "__vdso_gettimeofday", shifted_gettimeofday);
    redirect(memory, "__vdso_time", shifted_time);
    close(memory);
}
