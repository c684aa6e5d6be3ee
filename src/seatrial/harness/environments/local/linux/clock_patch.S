# The machine code with which clock_patch.py replaces the vDSO's clock functions in a process.
#   gcc -c clock_patch.S -o patch.o && objcopy -O binary -j .text patch.o patch.bin && xxd -p patch.bin
.intel_syntax noprefix
.text
.globl _start
_start:
gettime:                        # clock_gettime(edi clock, rsi timespec)
        mov     eax, 228
        syscall
        test    eax, eax
        jnz     3f
        test    edi, edi        # CLOCK_REALTIME
        jz      shift
        cmp     edi, 5          # CLOCK_REALTIME_COARSE
        je      shift
        cmp     edi, 11         # CLOCK_TAI
        je      shift
3:      ret
        .balign 64
today:  # gettimeofday(rdi timeval, rsi timezone)
        test    rsi, rsi
        jz      1f
        mov     qword ptr [rsi], 0
1:      mov     r9, rdi
        call    now
        test    r9, r9
        jz      2f
        mov     [r9], rax
        mov     rax, rdx
        xor     edx, edx
        mov     ecx, 1000
        div     rcx
        mov     [r9 + 8], rax
2:      xor     eax, eax
        ret
        .balign 64
seconds: # time(rdi time_t)
        mov     r9, rdi
        call    now
        test    r9, r9
        jz      2f
        mov     [r9], rax
2:      ret
        .balign 32
now:    # rax seconds, rdx nanoseconds; clobbers rcx, rsi, rdi, r8, r10, r11
        sub     rsp, 16
        mov     rsi, rsp
        xor     edi, edi
        call    gettime
        pop     rax
        pop     rdx
        ret
        .balign 32
shift:  # the true time at [rsi] becomes true + offset + (true - since) * rate / 2**32
        imul    r8, [rsi], 1000000000
        add     r8, [rsi + 8]
        mov     rax, r8
        sub     rax, [rip + since]
        imul    qword ptr [rip + rate]
        shrd    rax, rdx, 32
        add     rax, [rip + ahead]
        mov     rcx, [rip + report]
        mov     [rcx], rax      # the evidence: how far the time that this thread receives is from the true time
        add     rax, r8
        cqo
        mov     ecx, 1000000000
        idiv    rcx
        mov     [rsi], rax
        mov     [rsi + 8], rdx
        xor     eax, eax
        ret
        .balign 32
ahead:  .quad   0
rate:   .quad   0
since:  .quad   0
report: .quad   0
