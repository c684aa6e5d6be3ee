/* The version by which programs look up the functions of the vDSO. */
VERSION {
    LINUX_2.6 { global: __vdso_*; local: *; };
}
