/* The constants of arm64. x86_64.h describes them. */
#pragma once

#define MACHINE_NAME "aarch64"
#define ELF_MACHINE EM_AARCH64
#define AUDIT_MACHINE AUDIT_ARCH_AARCH64

/* Registers. The first argument of a system call shares its register with the result. */
typedef struct user_fpsimd_struct Vectors;
#define PC(r) ((r).pc)
#define SP(r) ((r).sp)
#define FP(r) ((r).regs[29])
#define GOROUTINE(r) ((r).regs[28])
#define RESULT(r) ((r).regs[0])
#define CALL_NUMBER(r) ((r).regs[8])

/* Instructions */
#define SYSCALL_INSTRUCTION 0xd4000001 /* svc #0 */
#define SYSCALL_BYTES 4
#define BREAKPOINT_INSTRUCTION 0xd4200000 /* brk #0 */
typedef uint32_t Opcode;
#define BREAKPOINT_ADVANCE 0
#define WATCHPOINT_ADVANCE 0

/* Frames */
#define PUSHED_BYTES 0
#define LINK(r) ((r).regs[30])
#define DWARF_FP 29
#define DWARF_SP 31
#define DWARF_LINK 30
#define RED_ZONE_BYTES 0

/* Memory. PAGE_SIZE is the smallest page, and the unit of files. getpagesize() may be 16 or 64 KiB. */
#define PAGE_SIZE 4096ul
#define PAGE_MASK (~(PAGE_SIZE - 1))
/* The kernel and the CPU decide the number of bits in an address. The engine's own stack is in the highest half. */
#define ADDRESS_BITS (64 - __builtin_clzl((u64)__builtin_frame_address(0)))
#define MAPPING_BASE ((1ul << ADDRESS_BITS) - (128ul << 20))
/* Every size of address space has this address, and the sanitizers leave it to programs. */
#define VDSO_ADDRESS 0x1f0000000ul
#define VDSO_SIZE 0x10000ul
#define VDSO_NAME(name) __kernel_##name
#define KERNEL_VDSO_ADDRESS (VDSO_ADDRESS - 2 * VDSO_SIZE) /* A signal handler returns through it. */
#define SIGNAL_STACK_BYTES 5120
#define MAP_32BIT 0

/* System calls */
#define CLONE_CHILD_TID_ARGUMENT 4
#define VFORK_CALL SYS_clone

/* The calls that arm64 lacks. They get numbers that it leaves unassigned, so that the shared tables can name them. */
/* clang-format off */
enum {
    SYS_access = 340, SYS_alarm, SYS_arch_prctl, SYS_chmod, SYS_chown, SYS_creat, SYS_dup2, SYS_epoll_create,
    SYS_epoll_wait, SYS_eventfd, SYS_fork, SYS_futimesat, SYS_getdents, SYS_getpgrp, SYS_inotify_init, SYS_lchown,
    SYS_link, SYS_lstat, SYS_mkdir, SYS_mknod, SYS_open, SYS_pause, SYS_pipe, SYS_poll, SYS_readlink, SYS_rename,
    SYS_rmdir, SYS_select, SYS_signalfd, SYS_stat, SYS_symlink, SYS_time, SYS_unlink, SYS_utime, SYS_utimes, SYS_vfork,
};
/* clang-format on */

#define DEFINE_ENTRY(function) __asm__(".globl _start\n_start: mov x0, sp\nbl " #function)

static inline __attribute__((always_inline)) long raw_call(long number, long a, long b, long c, long d, long e) {
    register long x8 __asm__("x8") = number, x0 __asm__("x0") = a, x1 __asm__("x1") = b, x2 __asm__("x2") = c;
    register long x3 __asm__("x3") = d, x4 __asm__("x4") = e;
    __asm__ volatile("svc #0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3), "r"(x4) : "memory");
    return x0;
}
