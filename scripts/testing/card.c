// A model of an SD card, as a FUSE file system. scripts/testing/card builds and runs it.
//
//     card IMAGE MOUNT_POINT
//
// It serves two files. `device` has the bytes of IMAGE and the timing and faults of a card, and is
// meant for a loop device. `control` accepts one command in each write, and reads as counters.
// The card serves one request at a time.
#define FUSE_USE_VERSION 31
#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define PAGE 4096
// A card keeps a few erase blocks open, so this many files can grow at full speed at once.
#define STREAMS 4
// The unsynced pages that a power cut can lose: 64 MiB, far more than the cache of any card.
#define UNSYNCED_MAX 16384
// The seconds that a request takes through FUSE. They count as part of the card's time.
#define OVERHEAD 0.0002

enum Fault { UNREADABLE = 1, UNWRITABLE = 2, HANGS = 4 };

// Reads or writes.
struct Direction {
    double seek_seconds;
    off_t stream_ends[STREAMS]; // The newest is first.
    long long requests, scattered, bytes;
};

// Held for the whole of a request to the device.
static pthread_mutex_t queue = PTHREAD_MUTEX_INITIALIZER;
// Guards all variables below. No thread sleeps while holding this lock, so that commands work while
// the card hangs.
static pthread_mutex_t state = PTHREAD_MUTEX_INITIALIZER;
static int image;
static off_t image_bytes;
static unsigned char *faults; // One for each page.
static struct Direction reads, writes;
static double sync_seconds, byte_seconds, stall_period, hang_seconds;
static double busy_until, hung_until, next_stall, busy_seconds;
static long long syncs, stalls, errors, hangs, unsynced_count;
static bool is_off;
static struct {
    off_t page;
    char before[PAGE];
} unsynced[UNSYNCED_MAX];

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void pause_until(double end) {
    struct timespec time = {(time_t)end, (long)((end - (time_t)end) * 1e9)};
    pthread_mutex_unlock(&state);
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL);
    pthread_mutex_lock(&state);
}

// Counts a transfer and returns its duration in seconds. A transfer is scattered unless it starts
// at the end of a recent one, or in its last page as an append to a log does.
static double transfer(struct Direction *direction, off_t offset, size_t size) {
    off_t *ends = direction->stream_ends;
    int stream = 0;
    while (stream < STREAMS && (offset > ends[stream] || offset < ends[stream] - PAGE)) stream++;
    bool is_scattered = stream == STREAMS;
    memmove(ends + 1, ends, (is_scattered ? STREAMS - 1 : stream) * sizeof *ends);
    ends[0] = offset + size;
    direction->requests++;
    direction->scattered += is_scattered;
    direction->bytes += size;
    return size * byte_seconds + (is_scattered ? direction->seek_seconds : 0);
}

// Sleeps for the duration of a request. Returns whether the request succeeds.
static bool serve(double seconds, off_t offset, size_t size, int fatal_faults) {
    // The real disk then works during the pause instead of after it.
    if (size > 0 && seconds > 0) posix_fadvise(image, offset, size, POSIX_FADV_WILLNEED);
    int found = 0;
    for (off_t page = offset / PAGE; page * PAGE < offset + (off_t)size; page++) {
        found |= faults[page];
    }
    if (found & HANGS && hang_seconds > 0) {
        hung_until = now() + hang_seconds;
        hang_seconds = 0;
    }
    if (stall_period > 0 && now() >= next_stall) {
        seconds += 1 + 2 * drand48();
        next_stall = now() + seconds + stall_period * (0.5 + drand48());
        stalls++;
    }
    if (seconds > 0 && !is_off) {
        double arrival = now() - OVERHEAD;
        busy_until = (busy_until > arrival ? busy_until : arrival) + seconds;
        busy_seconds += seconds;
        pause_until(busy_until);
    }
    hangs += now() < hung_until;
    while (now() < hung_until) pause_until(now() + 0.01);
    bool fails = is_off || found & fatal_faults;
    errors += fails;
    return !fails;
}

static void begin(void) {
    pthread_mutex_lock(&queue);
    pthread_mutex_lock(&state);
}

static int finish(int result) {
    pthread_mutex_unlock(&state);
    pthread_mutex_unlock(&queue);
    return result < 0 ? -EIO : result;
}

// Rolls back each unsynced page write with probability `loss`.
static void cut_power(double loss) {
    long long oldest = unsynced_count > UNSYNCED_MAX ? unsynced_count - UNSYNCED_MAX : 0;
    while (unsynced_count > oldest) {
        int slot = --unsynced_count % UNSYNCED_MAX;
        if (drand48() >= loss) continue;
        if (pwrite(image, unsynced[slot].before, PAGE, unsynced[slot].page * PAGE) != PAGE) abort();
    }
    unsynced_count = 0;
    hung_until = 0;
    is_off = true;
}

static bool obey(const char *command) {
    double number;
    long long first, count;
    int fault;
    if (sscanf(command, "speed %lf %lf %lf %lf", &sync_seconds, &byte_seconds,
               &reads.seek_seconds, &writes.seek_seconds) == 4) {
        busy_until = 0;
    } else if (sscanf(command, "stalls %lf", &stall_period) == 1) {
        next_stall = now() + stall_period * (0.5 + drand48());
    } else if (sscanf(command, "hang %lf", &number) == 1) {
        hung_until = now() + number;
    } else if (sscanf(command, "hang-at-fault %lf", &number) == 1) {
        hang_seconds = number;
    } else if (sscanf(command, "fault %d %lld %lld", &fault, &first, &count) == 3) {
        if (first < 0 || count < 0 || count > image_bytes / PAGE - first) return false;
        while (count--) faults[first++] |= fault;
    } else if (sscanf(command, "cut %lf", &number) == 1) {
        cut_power(number);
    } else if (!strcmp(command, "on")) {
        is_off = false;
    } else if (!strcmp(command, "mend")) {
        memset(faults, 0, image_bytes / PAGE);
        hung_until = 0;
    } else {
        return false;
    }
    return true;
}

static int read_counters(char *buffer, size_t size) {
    pthread_mutex_lock(&state);
    size_t length = snprintf(
        buffer, size,
        "{\"reads\":%lld,\"scattered_reads\":%lld,\"read_bytes\":%lld,\"writes\":%lld,"
        "\"scattered_writes\":%lld,\"written_bytes\":%lld,\"syncs\":%lld,\"stalls\":%lld,"
        "\"errors\":%lld,\"hangs\":%lld,\"busy_seconds\":%.3f}\n",
        reads.requests, reads.scattered, reads.bytes, writes.requests, writes.scattered,
        writes.bytes, syncs, stalls, errors, hangs, busy_seconds);
    pthread_mutex_unlock(&state);
    return length < size ? (int)length : -EINVAL;
}

static int write_command(const char *buffer, size_t size) {
    char command[256];
    snprintf(command, sizeof command, "%.*s", (int)size, buffer);
    pthread_mutex_lock(&state);
    bool is_known = obey(command);
    pthread_mutex_unlock(&state);
    return is_known ? (int)size : -EINVAL;
}

static bool is_device(const char *path) { return !strcmp(path, "/device"); }

static int on_read(const char *path, char *buffer, size_t size, off_t offset,
                   struct fuse_file_info *file) {
    if (!is_device(path)) return offset ? 0 : read_counters(buffer, size);
    if (offset >= image_bytes) return 0;
    if (offset + (off_t)size > image_bytes) size = image_bytes - offset;
    begin();
    if (!serve(transfer(&reads, offset, size), offset, size, UNREADABLE)) return finish(-1);
    return finish(pread(image, buffer, size, offset));
}

static int on_write(const char *path, const char *buffer, size_t size, off_t offset,
                    struct fuse_file_info *file) {
    if (!is_device(path)) return write_command(buffer, size);
    if (offset + (off_t)size > image_bytes) return -ENOSPC;
    begin();
    if (!serve(transfer(&writes, offset, size), offset, size, UNWRITABLE)) return finish(-1);
    for (off_t page = offset / PAGE; page * PAGE < offset + (off_t)size; page++) {
        int slot = unsynced_count++ % UNSYNCED_MAX;
        unsynced[slot].page = page;
        if (pread(image, unsynced[slot].before, PAGE, page * PAGE) != PAGE) abort();
        // Flash puts a rewritten page into other cells.
        faults[page] &= ~UNREADABLE;
    }
    return finish(pwrite(image, buffer, size, offset));
}

static int on_fsync(const char *path, int only_data, struct fuse_file_info *file) {
    if (!is_device(path)) return 0;
    begin();
    syncs++;
    if (!serve(sync_seconds, 0, 0, 0)) return finish(-1);
    unsynced_count = 0;
    return finish(0);
}

static int on_getattr(const char *path, struct stat *status, struct fuse_file_info *file) {
    bool is_root = !strcmp(path, "/");
    if (!is_root && !is_device(path) && strcmp(path, "/control")) return -ENOENT;
    status->st_mode = is_root ? S_IFDIR | 0700 : S_IFREG | 0600;
    status->st_nlink = 1;
    status->st_size = is_device(path) ? image_bytes : 0;
    return 0;
}

static int on_open(const char *path, struct fuse_file_info *file) {
    // A cache between the loop device and the card would hide the card's timing.
    file->direct_io = 1;
    return 0;
}

int main(int count, char **arguments) {
    static const struct fuse_operations operations = {
        .getattr = on_getattr, .open = on_open, .read = on_read,
        .write = on_write,     .fsync = on_fsync,
    };
    if (count != 3) return fputs("usage: card IMAGE MOUNT_POINT\n", stderr), 2;
    if ((image = open(arguments[1], O_RDWR)) < 0) return perror(arguments[1]), 1;
    image_bytes = lseek(image, 0, SEEK_END) / PAGE * PAGE;
    if (!(faults = calloc(image_bytes / PAGE, 1))) return perror("calloc"), 1;
    // The cards of a cluster must not stall at the same moments.
    srand48(getpid());
    // Raise the priority, because a real card does not compete for the CPU.
    if (nice(-20) == -1) perror("nice");
    arguments[1] = arguments[0];
    return fuse_main(2, arguments + 1, &operations, NULL);
}
