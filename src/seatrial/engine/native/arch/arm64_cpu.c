/* The features of an arm64 CPU that would reveal the host.
 *
 * Programs learn of optional instructions from the auxiliary vector, so omitting one there hides it. From Linux 6.12
 * on, a read of the counter raises SIGSEGV and the engine answers it. A node's program also has a breakpoint in place
 * of each such read (holds/blocks.c), which works on any kernel.
 */
#include "calls/calls.h"
#include "sandbox/sandbox.h"

#include <sys/auxv.h>
#include <sys/prctl.h>

#define READ_FREQUENCY 0xd53be000     /* mrs x0, cntfrq_el0 */
#define READ_VIRTUAL_COUNT 0xd53be040 /* mrs x0, cntvct_el0 */
#define READ_ORDERED_COUNT 0xd53be0c0 /* mrs x0, cntvctss_el0 */
#define TARGET_BITS 31u               /* The register that receives the value. The last number discards it. */
#define SET_ENABLED_KEYS 60           /* PR_PAC_SET_ENABLED_KEYS, since Linux 5.13 */
#define ADDRESS_KEYS 0xf              /* Two keys each for instructions and for data. */
#define OPENSSL_VECTORS "0x1"         /* NEON */
#define OPENSSL_CRYPTOGRAPHY "0x3d"   /* NEON, AES, SHA-1, SHA-256 and PMULL */
#define CRYPTOGRAPHY (HWCAP_AES | HWCAP_PMULL | HWCAP_SHA1 | HWCAP_SHA2)

/* The engine reads no register that could trap. */
void configure_own_cpu(void) {
}

/* Every server and every Mac has these. Among the hidden ones are random numbers, SVE and the CPU's identity. */
u64 visible_cpu_features(u64 of_host) {
    return of_host & (HWCAP_FP | HWCAP_ASIMD | HWCAP_CRC32 | HWCAP_ATOMICS | CRYPTOGRAPHY);
}

/* Unless it is told the features, OpenSSL tries instructions, and uses the counter as a source of entropy. */
bool hide_cpu(void) {
    bool has_cryptography = (getauxval(AT_HWCAP) & CRYPTOGRAPHY) == CRYPTOGRAPHY;
    return !setenv("OPENSSL_armcap", has_cryptography ? OPENSSL_CRYPTOGRAPHY : OPENSSL_VECTORS, 1);
}

bool trap_counter(void) {
    return true; /* `hide_cpu_from_image` does it. */
}

/* Each exec enables the counter again, and also pointer authentication, which signs addresses with random keys. */
void hide_cpu_from_image(Thread *t) {
    inject(t, SYS_prctl, PR_SET_TSC, PR_TSC_SIGSEGV, 0, 0, 0, 0); /* This fails before Linux 6.12. */
    if (!(getauxval(AT_HWCAP) & HWCAP_PACA)) return;
    long result = inject(t, SYS_prctl, SET_ENABLED_KEYS, ADDRESS_KEYS, 0, 0, 0, 0);
    if (result) fail("cannot turn off pointer authentication, which requires Linux 5.13: %s", strerror(-result));
}

/* Execute the instruction if it reads the counter, which counts the nanoseconds of the node's clock. */
static Emulated emulate(const Thread *t, Regs *regs, Opcode instruction) {
    Opcode kind = instruction & ~TARGET_BITS, target = instruction & TARGET_BITS;
    bool is_count = kind == READ_VIRTUAL_COUNT || kind == READ_ORDERED_COUNT;
    if (!is_count && kind != READ_FREQUENCY) return NOT_EMULATED;
    if (is_count) charge_clock_read(shared); /* Time must pass in a loop that only executes this instruction. */
    if (target != TARGET_BITS) regs->regs[target] = is_count ? time_of(t->process->node, CLOCK_MONOTONIC) : SECOND;
    regs->pc += sizeof instruction;
    set_registers(t->tid, regs);
    return is_count ? READ_COUNTER : READ_CPU_PROPERTY;
}

Emulated emulate_replaced(const Thread *t, u64 address, const unsigned char *code) {
    Regs regs;
    if (!get_registers(t->tid, &regs)) return NOT_EMULATED;
    regs.pc = address;
    return emulate(t, &regs, opcode_at(code));
}

Emulated emulate_instruction(Thread *t) {
    Regs regs;
    Opcode instruction;
    if (!get_registers(t->tid, &regs) || !peek(t, regs.pc, &instruction, sizeof instruction)) return NOT_EMULATED;
    return emulate(t, &regs, instruction);
}
