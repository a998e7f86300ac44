// With LD_PRELOAD, puts the wall clock of a process 30 years ahead. MooseNG reads it from the vDSO and not through libc, so
// this redirects the process's own copy of that function, as `shift_clock` in weather.py does.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int later(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += 30L * 365 * 86400;
    return result;
}

__attribute__((constructor)) static void redirect(void) {
    void *entry = dlsym(dlopen("linux-vdso.so.1", RTLD_NOW), "__vdso_clock_gettime");
    void *target = later;
    // movabs rax, target; jmp rax
    unsigned char jump[] = {0x48, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xe0};
    memcpy(jump + 2, &target, sizeof target);
    int memory = open("/proc/self/mem", O_WRONLY);
    if (pwrite(memory, jump, sizeof jump, (off_t)entry) != sizeof jump) abort();
    close(memory);
}
