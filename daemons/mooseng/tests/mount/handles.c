/* Calls name_to_handle_at(2) and open_by_handle_at(2), which would need unsafe code in Rust.
 *   handles name FILE HANDLE    writes the handle of FILE (symlinks are not followed) to the file HANDLE
 *   handles open POINT HANDLE   opens it on the file system that is mounted on POINT, and prints what it is:
 *                               `file` and its bytes, `directory` and its path, `link` and its target,
 *                               or `errno` and the number
 * Any other failure prints an error and exits. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static void check(int right, const char *what) {
    if (!right) {
        perror(what);
        exit(1);
    }
}

int main(int count, char **words) {
    char text[4096] = "", path[64];
    size_t size = sizeof(struct file_handle) + MAX_HANDLE_SZ;
    struct file_handle *handle = calloc(1, size);
    check(count == 4 && handle, "three words");
    if (strcmp(words[1], "name") == 0) {
        int mount;
        handle->handle_bytes = MAX_HANDLE_SZ;
        check(name_to_handle_at(AT_FDCWD, words[2], handle, &mount, 0) == 0, "name_to_handle_at");
        FILE *kept = fopen(words[3], "w");
        check(kept && fwrite(handle, size, 1, kept) == 1 && fclose(kept) == 0, words[3]);
        return 0;
    }
    FILE *kept = fopen(words[3], "r");
    check(kept && fread(handle, size, 1, kept) == 1, words[3]);
    int point = open(words[2], O_RDONLY | O_DIRECTORY);
    check(point >= 0, words[2]);
    int found = open_by_handle_at(point, handle, O_PATH);
    if (found < 0) {
        printf("errno %d", errno);
        return 0;
    }
    struct stat attr;
    check(fstat(found, &attr) == 0, "fstat");
    if (S_ISLNK(attr.st_mode)) {
        check(readlinkat(found, "", text, sizeof text - 1) > 0, "readlinkat");
        printf("link %s", text);
    } else if (S_ISDIR(attr.st_mode)) {
        snprintf(path, sizeof path, "/proc/self/fd/%d", found);
        check(readlink(path, text, sizeof text - 1) > 0, "readlink");
        printf("directory %s", text);
    } else {
        int file = open_by_handle_at(point, handle, O_RDONLY);
        check(file >= 0 && read(file, text, sizeof text - 1) >= 0, "read");
        printf("file %s", text);
    }
    return 0;
}
