// A library for LD_PRELOAD that makes each read of a file slow. The file that SLOW_DISK names decides how slow:
// its size is the delay in microseconds. While it does not exist, reads hang.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    struct stat control;
    while (stat(getenv("SLOW_DISK"), &control) != 0) {
        usleep(1000);
    }
    if (control.st_size > 0) {
        usleep(control.st_size);
    }
    return syscall(SYS_pread64, file, buffer, length, offset);
}
