// Loaded into each process of a life by LD_PRELOAD. It moves the clocks, and bounds the disk.
// LIFE_MACHINE names a directory with the file `state`, which machine.rs writes.
//
// A mishap affects a single command: LIFE_FREE_BLOCKS gives it a nearly full disk of its own, and
// LIFE_FSYNCS_LEFT or LIFE_RENAMES_LEFT kills it after that many calls.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000LL
#define BLOCK_BYTES 4096
#define SLEEPERS_MAX 256

// The function of the C library that one of this file hides.
#define REAL(name)                               \
  ({                                             \
    static __typeof__(&name) _Atomic found;      \
    if (!found) found = dlsym(RTLD_NEXT, #name); \
    found;                                       \
  })

struct state {
  _Atomic int64_t skipped_s;
  // Negative while the disk has no bound.
  _Atomic int64_t free_blocks;
  // The size of the disk that holds the directory `disk`, or 0. It overrides `free_blocks`.
  _Atomic int64_t disk_blocks;
};

static struct state before_start = {0, -1, 0};
static struct state *state = &before_start;
static int uses_small_disk;
static char disk_path[4096];
static _Atomic long fsyncs_left = -1, renames_left = -1;

// The threads that wait with a time-out; 0 is a free slot.
static _Atomic pid_t sleepers[SLEEPERS_MAX];

// SIGURG from outside says that time was skipped. Passing it on interrupts the sleepers.
static void wake_sleepers(int signal, siginfo_t *info, void *context) {
  (void)context;
  if (info->si_code != SI_USER) return;
  int error = errno;
  for (int slot = 0; slot < SLEEPERS_MAX; slot++) {
    pid_t thread = sleepers[slot];
    if (thread) tgkill(getpid(), thread, signal);
  }
  errno = error;
}

__attribute__((constructor)) static void join_machine(void) {
  const char *machine = getenv("LIFE_MACHINE");
  char path[4096];
  snprintf(path, sizeof path, "%s/state", machine);
  int file = open(path, O_RDWR);
  state = mmap(NULL, sizeof *state, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (state == MAP_FAILED) _exit(1);
  close(file);
  uses_small_disk = getenv("LIFE_SMALL_DISK") != NULL;
  snprintf(disk_path, sizeof disk_path, "%s/disk", machine);
  if (getenv("LIFE_FSYNCS_LEFT")) fsyncs_left = atol(getenv("LIFE_FSYNCS_LEFT"));
  if (getenv("LIFE_RENAMES_LEFT")) renames_left = atol(getenv("LIFE_RENAMES_LEFT"));
  if (getenv("LIFE_FREE_BLOCKS")) {
    before_start.skipped_s = state->skipped_s;
    before_start.free_blocks = atol(getenv("LIFE_FREE_BLOCKS"));
    state = &before_start;
    uses_small_disk = 1;
  }

  struct sigaction action = {.sa_sigaction = wake_sleepers, .sa_flags = SA_SIGINFO | SA_RESTART};
  sigaction(SIGURG, &action, NULL);
  snprintf(path, sizeof path, "%s/processes/%d", machine, getpid());
  close(creat(path, 0600));
}

// Clocks
// ------

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = REAL(clock_gettime)(clock, time);
  if (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC) time->tv_sec += state->skipped_s;
  return result;
}

static int64_t to_ns(const struct timespec *time) {
  // Programs write "never" as a time that would overflow.
  int64_t seconds = time->tv_sec < INT32_MAX ? time->tv_sec : INT32_MAX;
  return seconds * NS_PER_S + time->tv_nsec;
}

static int64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return to_ns(&now);
}

static int begin_sleep(void) {
  pid_t thread = gettid();
  for (int slot = 0;; slot = (slot + 1) % SLEEPERS_MAX) {
    pid_t none = 0;
    if (atomic_compare_exchange_strong(&sleepers[slot], &none, thread)) return slot;
  }
}

static long wait_for_futex(long address, long flags, long value, int64_t deadline_ns) {
  int slot = begin_sleep();
  long result;
  do {
    int64_t left = deadline_ns - now_ns();
    if (left < 0) left = 0;
    struct timespec time = {left / NS_PER_S, left % NS_PER_S};
    result = REAL(syscall)(SYS_futex, address, FUTEX_WAIT | flags, value, &time);
  } while (result < 0 && errno == EINTR);
  sleepers[slot] = 0;
  return result;
}

// Rust's locks and channels wait by this function.
long syscall(long number, ...) {
  long args[6];
  va_list list;
  va_start(list, number);
  for (int at = 0; at < 6; at++) args[at] = va_arg(list, long);
  va_end(list);
  int command = (int)args[1] & FUTEX_CMD_MASK;
  if (number == SYS_futex && (command == FUTEX_WAIT || command == FUTEX_WAIT_BITSET) && args[3]) {
    int64_t deadline_ns = to_ns((struct timespec *)args[3]);
    if (command == FUTEX_WAIT) deadline_ns += now_ns();
    return wait_for_futex(args[0], args[1] & FUTEX_PRIVATE_FLAG, args[2], deadline_ns);
  }
  return REAL(syscall)(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}

// tokio reads the clock again after an interruption.
int epoll_wait(int poller, struct epoll_event *events, int count, int timeout_ms) {
  if (timeout_ms <= 0) return REAL(epoll_wait)(poller, events, count, timeout_ms);
  int slot = begin_sleep();
  int result = REAL(epoll_wait)(poller, events, count, timeout_ms);
  sleepers[slot] = 0;
  return result;
}

// Idle workers of the search index yield before they sleep. At their low priority, beside a busy
// process, that takes seconds in which they seem to work.
int sched_yield(void) { return 0; }

// The simulated machine has two cores on every host, since the memory checks allow for two workers.
int sched_getaffinity(pid_t pid, size_t bytes, cpu_set_t *mask) {
  (void)pid;
  CPU_ZERO_S(bytes, mask);
  for (int core = 0; core < 2; core++) CPU_SET_S(core, bytes, mask);
  return 0;
}

// The disk
// --------

static int is_bounded(void) {
  return uses_small_disk && (state->free_blocks >= 0 || state->disk_blocks > 0);
}

static int64_t blocks(int64_t bytes) { return (bytes + BLOCK_BYTES - 1) / BLOCK_BYTES; }

static int64_t used_blocks(int parent, const char *name) {
  struct stat stat;
  if (fstatat(parent, name, &stat, AT_SYMLINK_NOFOLLOW)) return 0;
  if (!S_ISDIR(stat.st_mode)) return blocks(stat.st_size);
  DIR *directory = fdopendir(openat(parent, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!directory) return 0;
  int64_t used = 0;
  for (struct dirent *entry; (entry = readdir(directory));) {
    if (strcmp(entry->d_name, ".") && strcmp(entry->d_name, "..")) {
      used += used_blocks(dirfd(directory), entry->d_name);
    }
  }
  closedir(directory);
  return used;
}

static int64_t free_blocks(void) {
  if (state->disk_blocks == 0) return state->free_blocks;
  int64_t left = state->disk_blocks - used_blocks(AT_FDCWD, disk_path);
  return left > 0 ? left : 0;
}

// Takes the blocks by which a write makes its file grow. A negative `at` is the file's position.
static int has_room(int file, off_t at, size_t bytes) {
  struct stat stat;
  if (!is_bounded() || fstat(file, &stat) || !S_ISREG(stat.st_mode)) return 1;
  if (at < 0) at = fcntl(file, F_GETFL) & O_APPEND ? stat.st_size : lseek(file, 0, SEEK_CUR);
  int64_t needed = blocks(at + bytes) - blocks(stat.st_size);
  int64_t left = needed > 0 ? free_blocks() : 0;
  while (needed > 0 && left >= 0) {
    if (needed > left) {
      errno = ENOSPC;
      return 0;
    }
    if (state->disk_blocks > 0) break;
    if (atomic_compare_exchange_strong(&state->free_blocks, &left, left - needed)) break;
  }
  return 1;
}

ssize_t write(int file, const void *from, size_t bytes) {
  return has_room(file, -1, bytes) ? REAL(write)(file, from, bytes) : -1;
}

ssize_t pwrite(int file, const void *from, size_t bytes, off_t at) {
  return has_room(file, at, bytes) ? REAL(pwrite)(file, from, bytes, at) : -1;
}

ssize_t writev(int file, const struct iovec *parts, int count) {
  size_t bytes = 0;
  for (int at = 0; at < count; at++) bytes += parts[at].iov_len;
  return has_room(file, -1, bytes) ? REAL(writev)(file, parts, count) : -1;
}

int statvfs(const char *path, struct statvfs *stat) {
  int result = REAL(statvfs)(path, stat);
  int64_t left = uses_small_disk ? free_blocks() : -1;
  if (result == 0 && left >= 0) {
    if (state->disk_blocks > 0) stat->f_blocks = state->disk_blocks * BLOCK_BYTES / stat->f_frsize;
    stat->f_bavail = stat->f_bfree = left * BLOCK_BYTES / stat->f_frsize;
  }
  return result;
}

// A life has kills but no power cuts, so it need not wait for the disk.
int fsync(int file) {
  if (fsyncs_left-- == 0) raise(SIGKILL);
  return file < 0 ? -1 : 0;
}

int fdatasync(int file) { return fsync(file); }

// Saved files get the simulated time, or a mirror would delete its new sync state as unused.
int rename(const char *from, const char *to) {
  if (renames_left-- == 0) raise(SIGKILL);
  struct timespec times[2] = {{.tv_nsec = UTIME_OMIT}};
  clock_gettime(CLOCK_REALTIME, &times[1]);
  utimensat(AT_FDCWD, from, times, AT_SYMLINK_NOFOLLOW);
  return REAL(rename)(from, to);
}

// A command that has its own count of free blocks gets back those of the files that it removes.
int unlinkat(int parent, const char *name, int flags) {
  int64_t freed = state == &before_start && is_bounded() ? used_blocks(parent, name) : 0;
  int result = REAL(unlinkat)(parent, name, flags);
  if (result == 0 && freed > 0) state->free_blocks += freed;
  return result;
}
