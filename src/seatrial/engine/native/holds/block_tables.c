/* Finds the table of a program's blocks by the hash of its file. If there is none, the caller is asked to write it. */
#include "holds/holds.h"
#include "files/files.h"
#include "inspection/inspection.h"
#include "sandbox/sandbox.h"

#include <sys/mman.h>

#define SETTLED_SECONDS 1

typedef struct {
    Program *program;
    off_t size;
    struct timespec modified;
} KnownFile;

static char directory[PATH_BYTES - 32];
Program *programs;
bool omits_coverage;

long set_table_directory(const Thread *t, u64 address) {
    return peek_string(t, address, directory, sizeof directory) ? 0 : -EFAULT;
}

bool has_tables(void) {
    return *directory || options.tables;
}

static u64 hash_file(int file) {
    static u64 words[1 << 13];
    u64 hash = 0;
    for (off_t at = 0;;) {
        ssize_t size = pread(file, words, sizeof words, at);
        MUST(size >= 0);
        if (!size) return hash + at;
        memset((char *)words + size, 0, -size % sizeof *words);
        for (size_t i = 0; i * sizeof *words < (size_t)size; i++) hash = mix(hash, words[i]);
        at += size;
    }
}

/* To hash a large program takes longer than a short test, so the caller passes on what its earlier runs have reported.
 * Timestamps are coarse, so a file that has just changed could change again and keep them. */
static u64 recall_or_hash(int file, const char *name) {
    struct stat status;
    MUST(!fstat(file, &status));
    bool is_settled = status.st_ctime + SETTLED_SECONDS < time(NULL);
    if (!is_command() || is_private(&status) || !is_settled || strchr(name, '\n')) return hash_file(file);
    char identity[PATH_BYTES + 96];
    snprintf(identity, sizeof identity, " %lu:%ld:%ld.%ld %s", status.st_ino, status.st_size, status.st_ctim.tv_sec,
             status.st_ctim.tv_nsec, name);
    for (size_t i = 0; i < options.known_hash_count; i++) {
        char *rest;
        u64 known = strtoull(options.known_hashes[i], &rest, 16);
        if (!strcmp(rest, identity)) return known;
    }
    u64 hash = hash_file(file);
    report("hashed %016lx%s", hash, identity);
    return hash;
}

/* Send the table's path with the program's descriptor, and wait for the answer. */
static void request_table(char *path, int file) {
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof file)] = {0};
    struct iovec part = {path, strlen(path)};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1, .msg_control = control};
    message.msg_controllen = sizeof control;
    struct cmsghdr *rights = CMSG_FIRSTHDR(&message);
    *rights = (struct cmsghdr){.cmsg_len = CMSG_LEN(sizeof file), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
    memcpy(CMSG_DATA(rights), &file, sizeof file);
    while (should_retry(sendmsg(options.disassembler, &message, 0))) continue;
    char problem[512] = "";
    while (should_retry(recv(options.disassembler, problem, sizeof problem - 1, 0))) continue;
    if (strcmp(problem, "done")) fail("cannot list the basic blocks of a program: %s", problem);
}

static Program *load_table(const char *path) {
    static int count;
    struct stat status;
    int file = open(path, O_RDONLY);
    if (file < 0) return NULL;
    MUST(!fstat(file, &status));
    if ((size_t)status.st_size < sizeof(Table)) fail("%s is damaged; delete it", path);
    Program *program = allocate(sizeof *program);
    *program = (Program){.next = programs, .number = count, .count = (status.st_size - sizeof(Table)) / sizeof(Entry)};
    program->table = mmap(NULL, status.st_size, PROT_READ, MAP_PRIVATE, file, 0);
    MUST(program->table != MAP_FAILED && !close(file));
    program->blocks = allocate((program->count + 1) * sizeof(Block));
    note_path("opened", path);
    count++;
    programs = program;
    return program;
}

/* Copies of one file, such as one for each node, are the same program. */
static Program *find_by_content(int file, const char *name) {
    static Map by_hash;
    u64 hash = recall_or_hash(file, name);
    Program *program = map_get(&by_hash, 0, hash);
    if (program) return program;
    char path[PATH_BYTES];
    snprintf(path, sizeof path, "%s/%016lx", options.tables ?: directory, hash);
    if (options.disassembler && access(path, F_OK)) request_table(path, file);
    program = load_table(path);
    if (!program) return NULL;
    map_put(&by_hash, 0, hash, program);
    if (is_command()) plan_blocks(program, hash, name);
    if (omits_coverage) omit_needless_blocks(program);
    report("program %016lx %zu %.*s", hash, program->count, (int)strcspn(name, "\n"), name);
    return program;
}

/* Return the program in an open file, or NULL if it has no table. */
Program *find_program(int file, const char *path) {
    static Map by_inode;
    struct stat status;
    if (fstat(file, &status) || !S_ISREG(status.st_mode)) return NULL;
    /* A file of the run can be replaced within one tick of the kernel's clock. */
    if (is_private(&status)) return find_by_content(file, path);
    KnownFile *known = map_get(&by_inode, status.st_dev, status.st_ino);
    if (!known) {
        known = allocate(sizeof *known);
        map_put(&by_inode, status.st_dev, status.st_ino, known);
    }
    bool is_same = known->size == status.st_size && !memcmp(&known->modified, &status.st_mtim, sizeof status.st_mtim);
    if (!is_same) *known = (KnownFile){find_by_content(file, path), status.st_size, status.st_mtim};
    return known->program;
}
