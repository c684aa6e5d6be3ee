/* A library that every dynamically linked program loads first. */
#include <sys/syscall.h>

/* This replaces std::random_device::_M_getval of libstdc++, which uses the instruction rdseed. */
unsigned _ZNSt13random_device9_M_getvalEv(void) {
    unsigned value = 0;
    long call = SYS_getrandom;
    __asm__ volatile("syscall" : "+a"(call) : "D"(&value), "S"(sizeof value), "d"(0) : "rcx", "r11", "memory");
    return value;
}

/* AddressSanitizer expects to be the first library. A system's own ASAN_OPTIONS replace those of launch.c. */
const char *__asan_default_options(void) {
    return "verify_asan_link_order=0";
}
