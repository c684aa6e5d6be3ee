/* The version by which programs look up the functions of the vDSO. */
VERSION {
    LINUX_2.6.39 { global: __kernel_clock_gettime; __kernel_gettimeofday; local: *; };
}
