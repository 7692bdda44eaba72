// Preloaded into a node. Delays each sync by the milliseconds in the file $SYNC_DELAY_FILE.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define ORIGINAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

static void delay(void) {
    long delay_ms;
    FILE *file = fopen(getenv("SYNC_DELAY_FILE"), "re");
    // A disk that silently stayed fast would let the test pass.
    if (!file || fscanf(file, "%ld", &delay_ms) != 1) abort();
    fclose(file);
    struct timespec remaining = {delay_ms / 1000, delay_ms % 1000 * 1000000};
    while (delay_ms > 0 && nanosleep(&remaining, &remaining) != 0 && errno == EINTR) {}
}

int fsync(int fd) {
    delay();
    return ORIGINAL(fsync)(fd);
}

int fdatasync(int fd) {
    delay();
    return ORIGINAL(fdatasync)(fd);
}

int sync_file_range(int fd, off64_t offset, off64_t length, unsigned flags) {
    delay();
    return ORIGINAL(sync_file_range)(fd, offset, length, flags);
}
