/* Injects disk and clock faults into a running server that preloads this library.
 *
 * Each file in the folder FAULTS_FOLDER enables a fault:
 *
 *   stall       fsync and fdatasync block until the file is removed
 *   held        fsync of the file with this inode number blocks, and creates `holding`
 *   hang        reads, writes and syncs block below each folder that holds a file .hung
 *   slow        syncs are delayed by the number of milliseconds in the file
 *   fail        syncs fail with EIO
 *   bad-block   the second block of the file with this inode number cannot be read: EIO
 *   clock       the wall clock is shifted by the number of seconds in the file
 *   flip        reads behind the first MiB of a spilled or vacuumed file give one wrong bit
 *   journal     the same, but only for a rollback journal
 *   fill        the disk of the link `balloon` is filled before the write with this number, counted
 *               from the start of the fault, and again before each later write; creates `filled`
 *   maps        shared writable maps of files fail with EINVAL, as on JFFS2
 *
 * The monotonic clock is unchanged, as it is when a real clock is set.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* Returns the number in a fault file, or 0. Sets *is_there to whether the file exists. */
static long fault(const char *name, int *is_there)
{
    char path[4096], text[32];
    const char *folder = getenv("FAULTS_FOLDER");
    int saved = errno;
    *is_there = 0;
    if (!folder || snprintf(path, sizeof path, "%s/%s", folder, name) >= (int)sizeof path)
        return 0;
    int fd = (int)syscall(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC);
    long number = 0;
    if (fd >= 0) {
        *is_there = 1;
        long count = syscall(SYS_read, fd, text, sizeof text - 1);
        text[count > 0 ? count : 0] = 0;
        number = strtol(text, NULL, 10);
        syscall(SYS_close, fd);
    }
    errno = saved;
    return number;
}

static void pause_for(long milliseconds)
{
    struct timespec time = {milliseconds / 1000, milliseconds % 1000 * 1000000};
    nanosleep(&time, NULL);
}

/* Blocks while the file's disk hangs. The folder .hung.met shows that a call has blocked. */
static void hang(int fd)
{
    char link[64], path[4096] = "", *end;
    int is_there, saved = errno;
    fault("hang", &is_there);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (is_there && readlink(link, path, sizeof path - 16) > 0)
        for (; (end = strrchr(path, '/')); *end = 0) {
            strcpy(end, "/.hung");
            if (access(path, F_OK))
                continue;
            mkdir(strcat(path, ".met"), 0700);
            for (; is_there; fault("hang", &is_there))
                pause_for(10);
        }
    errno = saved;
}

/* Acts like another program that takes all free space, including any that the server frees. */
static void fill(int fd)
{
    static const char zeros[1 << 16];
    static long writes;
    char path[4096];
    struct stat file, disk;
    int is_there, saved = errno;
    long first = fault("fill", &is_there);
    if (!is_there) {
        writes = 0;
        return;
    }
    snprintf(path, sizeof path, "%s/balloon", getenv("FAULTS_FOLDER"));
    if (!fstat(fd, &file) && !stat(path, &disk) && file.st_dev == disk.st_dev &&
        __sync_add_and_fetch(&writes, 1) >= first) {
        int balloon = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
        for (size_t bytes = sizeof zeros; bytes >= 1024; bytes /= 4)
            while (syscall(SYS_write, balloon, zeros, bytes) > 0) {}
        close(balloon);
        snprintf(path, sizeof path, "%s/filled", getenv("FAULTS_FOLDER"));
        mknod(path, S_IFREG | 0600, 0);
    }
    errno = saved;
}

ssize_t write(int fd, const void *bytes, size_t count)
{
    static ssize_t (*next)(int, const void *, size_t);
    if (!next)
        next = (ssize_t (*)(int, const void *, size_t))dlsym(RTLD_NEXT, "write");
    hang(fd);
    fill(fd);
    return next(fd, bytes, count);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset)
{
    static ssize_t (*next)(int, const void *, size_t, off64_t);
    if (!next)
        next = (ssize_t (*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
    hang(fd);
    fill(fd);
    return next(fd, bytes, count, offset);
}

/* Applies the active sync faults. Returns 0, or -1 with errno set. */
static int disturb(void)
{
    int is_there;
    fault("stall", &is_there);
    while (is_there) {
        pause_for(10);
        fault("stall", &is_there);
    }
    long milliseconds = fault("slow", &is_there);
    if (is_there)
        pause_for(milliseconds);
    fault("fail", &is_there);
    if (is_there)
        errno = EIO;
    return is_there ? -1 : 0;
}

static void hold(int fd)
{
    char path[4096];
    int is_there;
    struct stat status;
    while (!fstat(fd, &status) && fault("held", &is_there) == (long)status.st_ino && is_there) {
        snprintf(path, sizeof path, "%s/holding", getenv("FAULTS_FOLDER"));
        mknod(path, S_IFREG | 0600, 0);
        pause_for(10);
    }
}

int fsync(int fd)
{
    hold(fd);
    hang(fd);
    return disturb() ? -1 : (int)syscall(SYS_fsync, fd);
}

int fdatasync(int fd)
{
    hang(fd);
    return disturb() ? -1 : (int)syscall(SYS_fdatasync, fd);
}

void *mmap64(void *at, size_t bytes, int rights, int flags, int fd, off64_t from)
{
    static void *(*next)(void *, size_t, int, int, int, off64_t);
    if (!next)
        next = (void *(*)(void *, size_t, int, int, int, off64_t))dlsym(RTLD_NEXT, "mmap64");
    int is_there = 0;
    if (fd >= 0 && (flags & MAP_SHARED) && (rights & PROT_WRITE))
        fault("maps", &is_there);
    if (is_there)
        errno = EINVAL;
    return is_there ? MAP_FAILED : next(at, bytes, rights, flags, fd, from);
}

static int flips(int fd)
{
    char link[32], name[4096] = {0};
    int is_there;
    fault("journal", &is_there);
    if (is_there)
        return pread64(fd, name, 4, 0) == 4 && !memcmp(name, "\xd9\xd5\x05\xf9", 4);
    fault("flip", &is_there);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return is_there && readlink(link, name, sizeof name - 1) > 0 &&
           (strstr(name, "/spill-") || strstr(name, "-vacuumed.tmp"));
}

ssize_t pread64(int fd, void *bytes, size_t count, off64_t offset)
{
    static ssize_t (*next)(int, void *, size_t, off64_t);
    if (!next)
        next = (ssize_t (*)(int, void *, size_t, off64_t))dlsym(RTLD_NEXT, "pread64");
    hang(fd);
    if (offset < 8192 && offset + (off64_t)count > 4096) {
        int is_there;
        long inode = fault("bad-block", &is_there);
        struct stat status;
        if (is_there && !fstat(fd, &status) && (long)status.st_ino == inode) {
            errno = EIO;
            return -1;
        }
    }
    ssize_t got = next(fd, bytes, count, offset);
    if (got > 0 && offset > 1 << 20 && flips(fd))
        ((char *)bytes)[got - 1] ^= 1;
    return got;
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    static int (*next)(clockid_t, struct timespec *);
    if (!next)
        next = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int failed = next(clock, time);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int is_there;
        time->tv_sec += fault("clock", &is_there);
    }
    return failed;
}

int gettimeofday(struct timeval *time, void *zone)
{
    struct timespec now;
    (void)zone;
    if (clock_gettime(CLOCK_REALTIME, &now))
        return -1;
    time->tv_sec = now.tv_sec;
    time->tv_usec = now.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *result)
{
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result)
        *result = now.tv_sec;
    return now.tv_sec;
}
