/* The instructions that would reveal the host. Each is disabled, so it raises SIGSEGV and the engine answers it.
 * Where the CPU cannot disable one, a node's program has a breakpoint in its place (holds/blocks.c). */
#include "calls/calls.h"
#include "sandbox/sandbox.h"

#include <asm/prctl.h>
#include <cpuid.h>
#include <sys/prctl.h>

#define BASIC_CPU_FEATURES 0x078bfbff /* Those of every x86-64 CPU, as in edx of cpuid's leaf 1. */
#define BIT(number) (1u << (number))
#define APIC_ID_BITS 0xff000000u
#define AVX512_BITS 0xdc230000u /* F, DQ, IFMA, PF, ER, CD, BW and VL */
#define OPERAND_16_BITS 0x66
#define REX_B 1
#define REX_W 8
#define CARRY_FLAG 1
#define ARITHMETIC_FLAGS 0x8d5ul

static const unsigned char CPUID[] = {0x0f, 0xa2}, RDTSC[] = {0x0f, 0x31}, RDTSCP[] = {0x0f, 0x01, 0xf9};

/* The engine itself also runs with cpuid disabled. Otherwise every switch to it would write a register of the CPU,
 * which is slow in a virtual machine. This fails, and is not needed, unless the CPU has the flag cpuid_fault. */
static void allow_own_cpuid(bool allowed) {
    syscall(SYS_arch_prctl, ARCH_SET_CPUID, allowed);
}

/* The engine disables its counter for the same reason. From here on, it cannot read a real clock through the vDSO, as
 * AddressSanitizer does. */
void configure_own_cpu(void) {
    allow_own_cpuid(false);
#ifndef __SANITIZE_ADDRESS__
    prctl(PR_SET_TSC, PR_TSC_SIGSEGV);
#endif
}

u64 visible_cpu_features(u64 of_host) {
    (void)of_host;
    return BASIC_CPU_FEATURES;
}

/* Most hosts cannot trap cpuid, so the usual libraries are told to ignore what differs between CPUs: random numbers,
 * AVX-512 and transactions. With MOVBE, glibc's loader would search more directories on Intel than on AMD. */
bool hide_cpu(void) {
    static const char tunables[] = "glibc.cpu.hwcaps=-AVX512F,-AVX512CD,-AVX512BW,-AVX512DQ,-AVX512VL,-RTM,-MOVBE";
    return !setenv("OPENSSL_ia32cap", "~0x4000000000000000:~0xdc270000", 1) && !setenv("GLIBC_TUNABLES", tunables, 1);
}

bool trap_counter(void) {
    return !prctl(PR_SET_TSC, PR_TSC_SIGSEGV);
}

void hide_cpu_from_image(Thread *t) {
    inject(t, SYS_arch_prctl, ARCH_SET_CPUID, 0, 0, 0, 0, 0); /* This fails unless the CPU has the flag cpuid_fault. */
}

/* Describe the host's CPU, without the number of the core and without features whose results are not reproducible. */
static void answer_cpuid(Regs *regs) {
    unsigned leaf = regs->rax, subleaf = regs->rcx, eax, ebx, ecx, edx;
    allow_own_cpuid(true);
    __cpuid_count(leaf, subleaf, eax, ebx, ecx, edx);
    allow_own_cpuid(false);
    if (leaf == 1) {
        ebx &= ~APIC_ID_BITS;
        ecx &= ~BIT(30); /* rdrand */
    } else if (leaf == 7 && subleaf == 0) {
        ebx &= ~(BIT(4) | BIT(11) | BIT(18)); /* hardware transactions (HLE and RTM), and rdseed */
        ebx &= ~AVX512_BITS;
        ecx &= ~(BIT(5) | BIT(22)); /* timed waits (WAITPKG), and rdpid */
    } else if (leaf == 0xb || leaf == 0x1f || leaf == 0x80000026) {
        edx = 0; /* These leaves describe the topology, and repeat the APIC ID. */
    } else if (leaf == 0x8000001e) {
        eax = ebx = ecx = 0; /* AMD's numbers of the thread, the core and the node */
    }
    regs->rax = eax;
    regs->rbx = ebx;
    regs->rcx = ecx;
    regs->rdx = edx;
}

static void answer_rdtsc(const Thread *t, Regs *regs) {
    charge_clock_read(shared); /* Time must pass in a loop that only executes this instruction. */
    u64 cycles = time_of(t->process->node, CLOCK_MONOTONIC);
    regs->rax = (uint32_t)cycles;
    regs->rdx = cycles >> 32;
}

/* Execute rdrand or rdseed, and return its size. It has optional prefixes, two bytes of opcode, and the register. */
static size_t answer_random(Regs *r, const unsigned char *code) {
    unsigned long long *registers[] = {&r->rax, &r->rcx, &r->rdx, &r->rbx, &r->rsp, &r->rbp, &r->rsi, &r->rdi,
                                       &r->r8,  &r->r9,  &r->r10, &r->r11, &r->r12, &r->r13, &r->r14, &r->r15};
    size_t prefixes = code[0] == OPERAND_16_BITS;
    unsigned rex = code[prefixes] == 0x0f ? 0 : code[prefixes];
    if (rex) prefixes++;
    unsigned long long *target = registers[(code[prefixes + 2] & 7) | (rex & REX_B ? 8 : 0)];
    u64 value;
    fill_random(&value, sizeof value);
    if (rex & REX_W) *target = value;
    else if (code[0] == OPERAND_16_BITS) *target = (*target & ~0xfffful) | (uint16_t)value;
    else *target = (uint32_t)value;
    r->eflags = (r->eflags & ~ARITHMETIC_FLAGS) | CARRY_FLAG;
    return prefixes + 3;
}

/* Execute the instruction `code`, in whose place the thread has reached a breakpoint. */
Emulated emulate_replaced(const Thread *t, u64 address, const unsigned char *code) {
    Regs regs;
    if (!get_registers(t->tid, &regs)) return NOT_EMULATED;
    size_t size = sizeof CPUID;
    if (memcmp(code, CPUID, size)) size = answer_random(&regs, code);
    else answer_cpuid(&regs);
    regs.rip = address + size;
    set_registers(t->tid, &regs);
    return READ_CPU_PROPERTY;
}

static bool is_next(const Thread *t, u64 address, const unsigned char *code, size_t size) {
    unsigned char next[sizeof RDTSCP];
    return peek(t, address, next, size) && !memcmp(next, code, size);
}

/* Execute the instruction at which the thread has raised SIGSEGV, unless the signal has another cause.
 *
 * cpuid takes no time, because only some hosts can trap it. */
Emulated emulate_instruction(Thread *t) {
    Regs regs;
    Emulated emulated = READ_COUNTER;
    if (!get_registers(t->tid, &regs)) return NOT_EMULATED;
    if (is_next(t, regs.rip, RDTSC, sizeof RDTSC)) {
        answer_rdtsc(t, &regs);
        regs.rip += sizeof RDTSC;
    } else if (is_next(t, regs.rip, RDTSCP, sizeof RDTSCP)) {
        answer_rdtsc(t, &regs);
        regs.rcx = 0;
        regs.rip += sizeof RDTSCP;
    } else if (is_next(t, regs.rip, CPUID, sizeof CPUID)) {
        answer_cpuid(&regs);
        regs.rip += sizeof CPUID;
        emulated = READ_CPU_PROPERTY;
    } else {
        return NOT_EMULATED;
    }
    set_registers(t->tid, &regs);
    return emulated;
}
