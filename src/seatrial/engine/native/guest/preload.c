/* A library that every dynamically linked program loads first. */
#include "arch/arch.h"

/* This replaces std::random_device::_M_getval of libstdc++, which uses the instruction rdseed. */
unsigned _ZNSt13random_device9_M_getvalEv(void) {
    unsigned value = 0;
    raw_call(SYS_getrandom, (long)&value, sizeof value, 0, 0, 0);
    return value;
}

/* AddressSanitizer expects to be the first library. A system's own ASAN_OPTIONS replace those of launch.c. */
const char *__asan_default_options(void) {
    return "verify_asan_link_order=0";
}
