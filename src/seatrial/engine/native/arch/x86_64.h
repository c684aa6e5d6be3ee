/* The constants of x86-64. See arch.h. */
#pragma once

#define MACHINE_NAME "x86_64"
#define ELF_MACHINE EM_X86_64
#define AUDIT_MACHINE AUDIT_ARCH_X86_64

/* Registers */
typedef struct user_fpregs_struct Vectors;
#define PC(regs) ((regs).rip)
#define SP(regs) ((regs).rsp)
#define FP(regs) ((regs).rbp)
#define GOROUTINE(regs) ((regs).r14) /* In Go code, the record of the running goroutine. */
#define RESULT(regs) ((regs).rax)
#define CALL_NUMBER(regs) ((regs).rax) /* Before the instruction that makes the call. */

/* Instructions, as little-endian numbers */
#define SYSCALL_INSTRUCTION 0x050f
#define SYSCALL_BYTES 2
#define BREAKPOINT_INSTRUCTION 0xcc
typedef uint8_t Opcode;      /* As much of an instruction as a breakpoint replaces. */
#define BREAKPOINT_ADVANCE 1 /* How far PC is past a breakpoint that has stopped the thread. */
#define WATCHPOINT_ADVANCE 1 /* PC less this is within the instruction that has triggered a watchpoint. */

/* Frames. A call either pushes its return address, or leaves it in a link register. */
#define PUSHED_BYTES 8
#define LINK(regs) 0
#define DWARF_FP 6
#define DWARF_SP 7
#define DWARF_LINK (-1)
#define RED_ZONE_BYTES 128

/* Memory */
#define MAPPING_BASE 0x7ffff7fff000ul /* Linux maps downwards from here, given the stack limit of launch.c. */
#define VDSO_ADDRESS 0x7e9000000000ul /* ThreadSanitizer allows few ranges of addresses. */
#define VDSO_SIZE 0x8000ul            /* A multiple of every page size. */
#define VDSO_NAME(name) __vdso_##name
#define KERNEL_VDSO_ADDRESS 0   /* Where the kernel's own vDSO must be kept, or 0 if it can be unmapped. */
#define SIGNAL_STACK_BYTES 3632 /* A signal frame with the registers of AVX-512. */

/* System calls */
#define CLONE_CHILD_TID_ARGUMENT 3
#define VFORK_CALL SYS_vfork /* It gets the flags that clone would need. */

/* The start of a program without a C library, which passes its stack pointer to a function. */
#define DEFINE_ENTRY(function) __asm__(".globl _start\n_start: mov %rsp, %rdi\ncall " #function)

/* Make a system call. The child of vfork shares the stack, so this must be inlined. */
static inline __attribute__((always_inline)) long raw_call(long number, long a, long b, long c, long d, long e) {
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return number;
}
