// Reports CORE_COUNT usable cores. Rust's `available_parallelism` counts those of `sched_getaffinity`.
#define _GNU_SOURCE
#include <sched.h>
#include <string.h>

int sched_getaffinity(pid_t pid, size_t mask_bytes, cpu_set_t *mask) {
  (void)pid;
  memset(mask, 0, mask_bytes);
  for (size_t core = 0; core < CORE_COUNT; core++) CPU_SET_S(core, mask_bytes, mask);
  return 0;
}
