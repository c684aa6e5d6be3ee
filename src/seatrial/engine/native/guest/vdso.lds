/* Loaders expect a vDSO to be one read-only segment in which addresses equal file offsets. */
PHDRS {
    image PT_LOAD FLAGS(5) FILEHDR PHDRS;
    dynamic PT_DYNAMIC FLAGS(4);
}
SECTIONS {
    . = SIZEOF_HEADERS;
    .hash : { *(.hash) } :image
    .dynamic : { *(.dynamic) } :image :dynamic
    .text : { *(.text*) *(.rodata*) } :image
    /DISCARD/ : { *(.eh_frame*) *(.note*) *(.comment) }
}
