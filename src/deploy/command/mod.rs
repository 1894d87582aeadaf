//! What the commands share: the connection, flags, input, output and failures.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `escape` | makes other people's text safe to print |
//! | `journal` | priorities of lines in systemd's journal |
//! | `exit` | exit codes and failures |
//! | `ui` | results, warnings, hints and questions |
//! | `error` | the error of a command that waits for services, and what was attempted |
//! | `sudo` | files and hints for the person who has called sudo |
//! | `firewall` | what a command knows of its machine's firewall |
//! | `progress` | the progress of a wait, on standard error |
//! | `tasks` | the order of tasks, and their last output |
//! | `parse` | sizes, durations, filters and ids |
//! | `objects` | objects as rows and documents |
//! | `format` | `--format` |
//! | `args` | shared flags |
//! | `remote` | contexts: the swarm that a command goes to |
//! | `context` | the connection to a node |
//! | `port_warnings` | what a firewall does with published ports |
//! | `outside` | whether this machine reaches the port of the sites |
//! | `terminal` | the size and the raw mode of the user's terminal |
//! | `text` | text files as people save them |
//! | `environment` | `--env` and `--env-file` |
//! | `address` | addresses as people type them |
//! | `protections` | the one question about what a change takes away |
//! | `passphrase` | reads the passphrase of a backup |
//! | `unlock_key` | reads the unlock key |
//! | `sealing` | waits until the managers have sealed their keys |
//! | `several` | commands that take several names |
//! | `labels` | `--label-rm` |
//! | `nodes` | questions about nodes |
//! | `placement` | questions about where tasks can run |
//! | `steps` | list, inspect, write, remove |
//! | `backup_jobs` | jobs with restic on a node |
//! | `pinned` | advice about local volumes |
//! | `live_data` | the data that services lose with a node |

pub mod address;
#[allow(rustdoc::broken_intra_doc_links, rustdoc::invalid_html_tags, reason = "its comments are help texts")]
pub mod args;
pub mod backup_jobs;
pub mod context;
pub mod environment;
pub mod error;
pub mod escape;
pub mod exit;
pub mod firewall;
pub mod format;
pub mod journal;
pub mod labels;
pub mod live_data;
pub mod nodes;
pub mod objects;
pub mod outside;
pub mod parse;
pub mod passphrase;
pub mod pinned;
pub mod placement;
pub mod port_warnings;
pub mod progress;
pub mod protections;
pub mod remote;
pub mod sealing;
pub mod several;
pub mod steps;
pub mod sudo;
pub mod tasks;
pub mod terminal;
pub mod text;
pub mod ui;
pub mod unlock_key;
