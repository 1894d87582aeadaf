/* Extends the default linker script for scripts/dist. */
SECTIONS {
    /*
     * Code that a node without the optional features hardly runs. The kernel maps the neighbours of each page that is used, so
     * such code costs memory if it lies among the rest. A pattern is a module or a crate as the v0 mangling spells it, with its
     * length first. A missing or outdated pattern only costs memory. Every start runs the first line, which builds the grammar.
     */
    .text.optional : {
        *(.text.*12clap_builder* .text.*5front7command*)
        *(.text.*6worker7network* .text.*6worker4data* .text.*6worker5https* .text.*6worker6docker* .text.*3oci*)
        *(.text.*10docker_api* .text.*10regex_lite* .text.*3web* .text.*6worker5image* .text.*4ureq* .text.*10ureq_proto*)
        *(.text.*3cli* .text.*5front5stack* .text.*13granit_parser* .text.*13clap_complete* .text.*5front7install*)
        *(.text.*6helper* .text.*6worker6backup* .text.*6restic* .text.*8recovery* .text.*7zlib_rs* .text.ZSTD* .text.HUF*)
    }
    /* Unwind tables. GNU ld needs those of crtbegin and crtend. */
    /DISCARD/ : { *(EXCLUDE_FILE(*crtbegin*.o *crtend*.o) .eh_frame) }
} INSERT AFTER .text;
