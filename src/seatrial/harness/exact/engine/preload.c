/* A library that every dynamically linked program loads first. */
#include <sys/syscall.h>

/* This replaces std::random_device::_M_getval of libstdc++, which uses the instruction rdseed. */
unsigned _ZNSt13random_device9_M_getvalEv(void) {
    unsigned value = 0;
    long call = SYS_getrandom;
    __asm__ volatile("syscall" : "+a"(call) : "D"(&value), "S"(sizeof value), "d"(0) : "rcx", "r11", "memory");
    return value;
}
