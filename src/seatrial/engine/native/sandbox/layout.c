/* Gives a program the same addresses on every kernel. Programs hash and sort by address, so these affect a run. */
#include "sandbox/sandbox.h"

#include <elf.h>
#include <sys/mman.h>

#define LOWEST_ADDRESS 0x10000ul
#define AUXILIARY_ENTRIES 32
#define SIGNAL_STACK_ENTRY 51 /* AT_MINSIGSTKSZ */

FILE *open_of_process(pid_t pid, const char *name) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/%s", pid, name);
    FILE *file = fopen(path, "r");
    MUST(file);
    return file;
}

/* Read one line of /proc/PID/maps. */
bool next_mapping(FILE *maps, Mapping *mapping) {
    char line[PATH_BYTES + 128];
    if (!fgets(line, sizeof line, maps)) return false;
    *mapping->name = 0;
    return sscanf(line, "%lx-%lx %7s %lx %*s %*s %4095[^\n]", &mapping->start, &mapping->end, mapping->access,
                  &mapping->offset, mapping->name) >= 4;
}

/* Return `wanted` if `size` bytes are free there, otherwise the highest address at which they are, or 0. */
static u64 find_room(const Thread *t, u64 wanted, u64 size) {
    FILE *maps = open_of_process(t->tid, "maps");
    u64 found = 0, gap_start = LOWEST_ADDRESS;
    for (Mapping next; gap_start < MAPPING_BASE && next_mapping(maps, &next); gap_start = next.end) {
        u64 gap_end = MIN(next.start, MAPPING_BASE);
        if (gap_end < gap_start || gap_end - gap_start < size) continue;
        found = gap_end - size;
        if (gap_start <= wanted && wanted <= found) {
            found = wanted;
            break;
        }
    }
    fclose(maps);
    return found;
}

static u64 page_start(u64 address) {
    return address & -(u64)getpagesize();
}

static u64 whole_pages(u64 size) {
    return page_start(size + getpagesize() - 1);
}

static void place_new(const Thread *t, Regs *regs) {
    const u64 *args = t->call.args;
    if (whole_pages(args[1]) < LARGE_MAPPING) return;
    if (args[3] & (MAP_FIXED | MAP_FIXED_NOREPLACE | MAP_32BIT | MAP_HUGETLB)) return;
    u64 address = find_room(t, page_start(args[0]), whole_pages(args[1]));
    if (!address) return;
    *call_argument(regs, 0) = address;
    *call_argument(regs, 3) |= MAP_FIXED_NOREPLACE;
}

static void place_grown(const Thread *t, Regs *regs) {
    const u64 *args = t->call.args;
    u64 old_size = whole_pages(args[1]), new_size = whole_pages(args[2]), end = args[0] + old_size;
    if ((int)args[3] != MREMAP_MAYMOVE || new_size <= old_size) return;
    if (find_room(t, end, new_size - old_size) == end) return; /* It grows in place. */
    u64 address = find_room(t, 0, new_size);
    *call_argument(regs, 4) = address;
    if (address) *call_argument(regs, 3) |= MREMAP_FIXED;
}

/* Choose the address for an mmap or mremap. Whether Linux aligns a large mapping depends on its version and on the
 * file system, so the engine places it as Linux places a small one. */
void place_mapping(const Thread *t, Regs *regs) {
    if (t->call.number == SYS_mmap) place_new(t, regs);
    else place_grown(t, regs);
}

static u64 word_at(const Thread *t, u64 address) {
    u64 word;
    MUST(peek(t, address, &word, sizeof word));
    return word;
}

/* A new stack holds the number of arguments, the arguments, the environment and then the auxiliary vector. */
static u64 find_auxiliary_vector(const Thread *t) {
    u64 at = SP(t->regs) + (word_at(t, SP(t->regs)) + 2) * sizeof(u64);
    while (word_at(t, at)) at += sizeof(u64);
    return at + sizeof(u64);
}

/* Copy the entries that every kernel provides, and return the address of the random bytes. */
static u64 fill_auxiliary_vector(const Thread *t, u64 at, Elf64_auxv_t *vector) {
    u64 random_address = 0;
    vector[0] = (Elf64_auxv_t){AT_SYSINFO_EHDR, {VDSO_ADDRESS}};
    vector[1] = (Elf64_auxv_t){SIGNAL_STACK_ENTRY, {SIGNAL_STACK_BYTES}};
    for (size_t count = 2; word_at(t, at) != AT_NULL; at += sizeof *vector) {
        u64 type = word_at(t, at), value = word_at(t, at + sizeof type);
        if (type > AT_HWCAP2 && type != AT_EXECFN) continue;
        if (type == AT_HWCAP) value = visible_cpu_features(value);
        if (type == AT_HWCAP2) value = 0;
        if (type == AT_RANDOM) random_address = value;
        vector[count] = (Elf64_auxv_t){type, {value}};
        count++;
    }
    return random_address;
}

/* Give a new program a fixed auxiliary vector and stack pointer. The strings above the random bytes stay in place. */
void rewrite_stack(Thread *t) {
    Elf64_auxv_t vector[AUXILIARY_ENTRIES] = {0};
    u64 vector_address = find_auxiliary_vector(t), lists_size = vector_address - SP(t->regs), random[2];
    u64 random_address = fill_auxiliary_vector(t, vector_address, vector);
    char *lists = allocate(lists_size);
    MUST(peek(t, SP(t->regs), lists, lists_size));
    SP(t->regs) = (random_address - sizeof vector - lists_size) & ~15ul;
    fill_random(random, sizeof random);
    MUST(poke(t, SP(t->regs), lists, lists_size));
    MUST(poke(t, SP(t->regs) + lists_size, vector, sizeof vector));
    MUST(poke(t, random_address, random, sizeof random));
    free(lists);
}
