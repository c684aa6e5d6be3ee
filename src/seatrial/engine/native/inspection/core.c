/* Core files. The kernel's own would end the process, and go wherever the host's core_pattern says. */
#include "inspection/inspection.h"
#include "holds/holds.h"
#include "sandbox/sandbox.h"

#include <elf.h>
#include <sys/procfs.h>

#define PAGE_IN_USE (3ul << 62) /* In /proc/PID/pagemap: present or swapped. */

/* Read up to AUXILIARY_BYTES. The kernel's copy still names its own vDSO. */
size_t read_auxiliary_vector(pid_t pid, void *vector) {
    Elf64_auxv_t entries[AUXILIARY_BYTES / sizeof(Elf64_auxv_t)];
    FILE *file = open_of_process(pid, "auxv");
    size_t count = fread(entries, sizeof *entries, LENGTH(entries), file);
    fclose(file);
    for (size_t i = 0; i < count; i++)
        if (entries[i].a_type == AT_SYSINFO_EHDR) entries[i].a_type = AT_IGNORE;
    memcpy(vector, entries, count * sizeof *entries);
    return count * sizeof *entries;
}

static void write_at(int out, const void *data, size_t size, u64 offset) {
    errno = ENOSPC; /* A short write sets no error. */
    if (pwrite(out, data, size, offset) != (ssize_t)size) fail("cannot write a core file: %s", strerror(errno));
}

static void add_note(FILE *notes, unsigned type, const void *data, size_t size) {
    static const char owner[8] = "CORE", padding[4];
    Elf64_Nhdr header = {.n_namesz = sizeof "CORE", .n_descsz = size, .n_type = type};
    fwrite(&header, sizeof header, 1, notes);
    fwrite(owner, sizeof owner, 1, notes);
    fwrite(data, size, 1, notes);
    fwrite(padding, -size % sizeof padding, 1, notes);
}

static void add_thread_notes(FILE *notes, const Thread *t) {
    struct elf_prstatus status = {.pr_pid = t->tid, .pr_fpvalid = true};
    Vectors vectors;
    Regs regs;
    MUST(get_registers(t->tid, &regs) && get_vectors(t->tid, &vectors));
    memcpy(&status.pr_reg, &regs, sizeof regs);
    add_note(notes, NT_PRSTATUS, &status, sizeof status);
    add_note(notes, NT_FPREGSET, &vectors, sizeof vectors);
}

static Elf64_Phdr write_notes(const Process *process, int out, u64 offset) {
    char *content, vector[AUXILIARY_BYTES];
    size_t size;
    FILE *notes = open_memstream(&content, &size);
    MUST(notes);
    struct elf_prpsinfo info = {.pr_pid = process->pid};
    read_proc(process->pid, "cmdline", info.pr_psargs, sizeof info.pr_psargs);
    read_proc(process->pid, "comm", info.pr_fname, sizeof info.pr_fname);
    info.pr_fname[strcspn(info.pr_fname, "\n")] = 0;
    add_note(notes, NT_PRPSINFO, &info, sizeof info);
    size_t vector_size = read_auxiliary_vector(process->pid, vector);
    add_note(notes, NT_AUXV, vector, vector_size);
    EACH_THREAD(t) {
        if (t->process == process) add_thread_notes(notes, t);
    }
    MUST(!fclose(notes));
    write_at(out, content, size, offset);
    free(content);
    return (Elf64_Phdr){.p_type = PT_NOTE, .p_offset = offset, .p_filesz = size, .p_align = 4};
}

/* Unused pages and pages of zeros become holes. A mapping that is longer than its file ends where the file does. */
static Elf64_Phdr write_mapping(const Thread *t, const Mapping *mapping, int out, u64 offset) {
    static const char zeros[PAGE_SIZE];
    FILE *pagemap = open_of_process(t->tid, "pagemap");
    fseek(pagemap, mapping->start / getpagesize() * sizeof(u64), SEEK_SET);
    u64 size = 0;
    for (bool is_unused = false; size < mapping->end - mapping->start; size += PAGE_SIZE) {
        char page[PAGE_SIZE];
        u64 state;
        if (size % getpagesize() == 0) is_unused = fread(&state, sizeof state, 1, pagemap) && !(state & PAGE_IN_USE);
        if (is_unused && *mapping->name != '/') continue;
        if (!peek(t, mapping->start + size, page, PAGE_SIZE)) break;
        if (mapping->access[2] == 'x') hide_breakpoints(t->process, mapping->start + size, page, PAGE_SIZE);
        if (memcmp(page, zeros, PAGE_SIZE)) write_at(out, page, PAGE_SIZE, offset + size);
    }
    fclose(pagemap);
    unsigned flags = PF_R | (mapping->access[1] == 'w' ? PF_W : 0) | (mapping->access[2] == 'x' ? PF_X : 0);
    return (Elf64_Phdr){PT_LOAD, flags, offset, .p_vaddr = mapping->start, .p_filesz = size, size, PAGE_SIZE};
}

/* The file holds the ELF header, the memory, the notes, and then the table of those segments. */
void write_core(const Thread *leader, int out) {
    Elf64_Phdr *segments = resize(NULL, PN_XNUM, sizeof *segments);
    size_t count = 1;
    u64 offset = PAGE_SIZE;
    FILE *maps = open_of_process(leader->tid, "maps");
    for (Mapping mapping; next_mapping(maps, &mapping);) {
        if (*mapping.access != 'r') continue;
        if (count == PN_XNUM - 1) fail("%s has too many mappings for a core file", program_name(leader));
        segments[count] = write_mapping(leader, &mapping, out, offset);
        offset += segments[count].p_filesz;
        count++;
    }
    fclose(maps);
    segments[0] = write_notes(leader->process, out, offset);
    Elf64_Ehdr header = {
        .e_ident = {ELFMAG0, ELFMAG1, ELFMAG2, ELFMAG3, ELFCLASS64, ELFDATA2LSB, EV_CURRENT},
        .e_type = ET_CORE,
        .e_machine = ELF_MACHINE,
        .e_version = EV_CURRENT,
        .e_phoff = (offset + segments[0].p_filesz + 7) & ~7ul,
        .e_ehsize = sizeof header,
        .e_phentsize = sizeof *segments,
        .e_phnum = count,
    };
    write_at(out, &header, sizeof header, 0);
    write_at(out, segments, count * sizeof *segments, header.e_phoff);
    free(segments);
}
