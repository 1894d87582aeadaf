/*
 * Extends the default linker script for scripts/dist.
 *
 * The kernel maps the neighbours of each page that is used, so code that never runs costs memory if it lies among code that
 * does. These sections keep such code together. A function goes into the first section that has a pattern for its name.
 * A pattern is a module or a crate as the v0 mangling spells it, with its length first. A missing or outdated pattern only
 * costs memory, which `scripts/bench/workloads idle` shows.
 */
SECTIONS {
    /* Every start but that of a shim runs this code, which builds the grammar and reads the command line. */
    .text.grammar : {
        *(.text.*12clap_builder* .text.*8skep_cli4main* .text.*8skep_cli8dispatch* .text.*8skep_cli9this_node* .text.*8skep_cli7grammar*)
        *(.text.*8skep_cli6review* .text.*8skep_cli4keys* .text.*8skep_cli4help6common* .text.*7service4args* .text.*5users4role*)
        *(.text.*7silence5kinds* .text.*9receivers7formats* .text.*9receivers7impacts* .text.*10docker_api6server*)
        *(.text.*11skep_daemon7helpers*)
    }
    /* B-trees run this code only when they shrink from more than one node, and sorts only for more than 20 items. */
    .text.large : {
        *(.text.*16BalancingContext* .text.*18remove_internal_kv* .text.*4sort6stable* .text.*4sort6shared5pivot*)
        *(.text.*23fix_node_through_parent* .text.*4sort8unstable* .text.*small_sort_* .text.*19bidirectional_merge* .text.*12sort4_stable*)
    }
    /*
     * The compiler merges identical functions, and keeps one of their names. So a small generic function may serve the whole
     * program although its name has the type of an optional feature, or ends with the optional crate that first used it.
     */
    .text.generic : {
        *(.text.*13drop_in_place* .text.*4drop4Drop* .text.*7raw_vec* .text.*5btree4node* .text.*5btree8navigate*)
        *(.text.*5clone5Clone* .text.*8function5FnMut* .text.*3std6thread* .text.*3std3sys9backtrace*)
        *(.text.*17iterator_len_hint* .text.*5mutex5Mutex* .text.*5btree6search* .text.*9json_name* .text.*13new_unchecked*)
        *(.text.*10dying_next* .text.*5btree3map*4Iter* .text.*11insert_tail* .text.*3Arc*9drop_slow*)
        *(.text.*_13granit_parser .text.*_13clap_complete .text.*_10regex_lite .text.*_4ureq .text.*_10ureq_proto .text.*_4http)
        *(.text.*_10simple_dns .text.*_6croner .text.*_9jiff_core .text.*_13data_encoding .text.*_5gimli .text.*_9addr2line)
    }
    /* A node without the optional features never runs this code. */
    .text.optional : {
        *(.text.*8skep_cli* .text.*11skep_daemon7install* .text.*11skep_daemon3web*)
        *(.text.*11skep_daemon6doctor* .text.*10docker_api* .text.*12docker_model* .text.*7command6format* .text.*7command5steps*)
        *(.text.*11skep_deploy*)
        *(.text.*11skep_worker6backup* .text.*6restic* .text.*9skep_node8recovery* .text.*12skep_manager5users* .text.*12certificates4acme*)
        *(.text.*6docker8networks* .text.*6docker4task* .text.*4data8transfer* .text.*7network7sandbox* .text.*3dns4zone*)
        *(.text.*5https4keys* .text.*5https5proxy* .text.*5https5sites* .text.*5https5table* .text.*5https7outages*)
        *(.text.*5image7archive* .text.*5image6config* .text.*5image4json* .text.*5image8manifest* .text.*5image5saved*)
        *(.text.*13granit_parser* .text.*13clap_complete* .text.*10regex_lite* .text.*4ureq* .text.*10ureq_proto* .text.*4http*)
        *(.text.*10simple_dns* .text.*6croner* .text.*4tzif* .text.*2tz5posix* .text.*4jiff3fmt* .text.*13data_encoding*)
        *(.text.*9indicatif* .text.*7console* .text.*9tabwriter* .text.*13unicode_width* .text.*11encoding_rs*)
        *(.text.*8protobuf7reflect* .text.*8protobuf10descriptor* .text.*5gimli* .text.*9addr2line* .text.*12backtrace_rs*)
        *(.text.*5image4pull* .text.*5image3job* .text.*5image5layer* .text.*7network7overlay* .text.*8protobuf7message*)
        *(.text.*7zlib_rs* .text.ZSTD* .text.HUF*)
    }
    /* Such a node runs only a few of these functions, at its start. Among the code above, each would map its neighbours. */
    .text.rare : {
        *(.text.*11skep_worker5https*) *(.text.*11skep_worker3oci*) *(.text.*11skep_worker4data*) *(.text.*11skep_worker5image*)
        *(.text.*11skep_worker6helper*) *(.text.*11skep_worker6docker*) *(.text.*11skep_worker9container*) *(.text.*9skep_base5image*)
        *(.text.*8requests8write_as* .text.*8requests9report_as* .text.*8requests7read_as* .text.*12oldest_first*)
        *(.text.*4pass4Pass* .text.*6notify4smtp* .text.*14skep_consensus6backup* .text.*8workload6stream*)
        *(.text.*10serde_core*8workload5https* .text.*8workload5https*10serde_core*)
        *(.text.*10serde_core*8workload6backup* .text.*8workload6backup*10serde_core*)
    }
    /* Unwind tables. GNU ld needs those of crtbegin and crtend. */
    /DISCARD/ : { *(EXCLUDE_FILE(*crtbegin*.o *crtend*.o) .eh_frame) }
} INSERT AFTER .text;
