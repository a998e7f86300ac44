// With LD_PRELOAD, puts the wall clock an hour ahead in each process that has "/r3/" in an argument.
// With MOOSENG_CLOCK_FILE, the clock of every process is ahead by the seconds that this file has, as a `long`.
// The servers call the vDSO without the C library, so this redirects the process's own copy of that function.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#if defined(__x86_64__)
#define FUNCTION "__vdso_clock_gettime"
#define TARGET_AT 2
static unsigned char jump[12] = {0x48, 0xb8, [10] = 0xff, 0xe0}; // mov rax, TARGET; jmp rax
#elif defined(__aarch64__)
#define FUNCTION "__kernel_clock_gettime"
#define TARGET_AT 8
static unsigned char jump[16] = {0x50, 0x00, 0x00, 0x58, 0x00, 0x02, 0x1f, 0xd6}; // ldr x16, TARGET; br x16
#endif

static const long HOUR = 3600;
static const volatile long *seconds = &HOUR;

static int ahead(clockid_t clock, struct timespec *time) {
    if (syscall(SYS_clock_gettime, clock, time) != 0) return -errno;
    if (clock == CLOCK_REALTIME) time->tv_sec += *seconds;
    return 0;
}

__attribute__((constructor)) static void install(int count, char **arguments) {
    while (count > 0 && !strstr(arguments[count - 1], "/r3/")) count--;
    const char *file = getenv("MOOSENG_CLOCK_FILE");
    if (count == 0 && !file) return;
    if (file) seconds = mmap(NULL, sizeof *seconds, PROT_READ, MAP_SHARED, open(file, O_RDONLY | O_CLOEXEC), 0);
    void *function = dlsym(dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD), FUNCTION);
    void *target = ahead;
    memcpy(jump + TARGET_AT, &target, sizeof target);
    int memory = open("/proc/self/mem", O_RDWR);
    if (pwrite(memory, jump, sizeof jump, (off_t)function) != sizeof jump) abort();
    close(memory);
}
