/* Extends the default linker script for scripts/dist: discards unwind tables. GNU ld needs those of crtbegin and crtend. */
SECTIONS { /DISCARD/ : { *(EXCLUDE_FILE(*crtbegin*.o *crtend*.o) .eh_frame) } } INSERT AFTER .text;
