// Fails pthread_create while the file NO_THREADS_FILE exists, as a container's limit on tasks does.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

typedef int (*create_fn)(void *, void *, void *, void *);

int pthread_create(void *thread, void *attributes, void *routine, void *argument) {
    if (access(getenv("NO_THREADS_FILE"), F_OK) == 0) return EAGAIN;
    return ((create_fn)dlsym(RTLD_NEXT, "pthread_create"))(thread, attributes, routine, argument);
}
