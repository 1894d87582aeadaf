//! Gives out published ports, subnets, VXLAN ids and addresses.
//!
//! | file | gives | when |
//! |---|---|---|
//! | `ports` | a service its published ports | in the change that writes the service |
//! | `subnets` | a network its subnet and VXLAN id | in the change that creates the network |
//! | `addresses` | services their virtual addresses, and containers their addresses | as a controller |
//! | `fixed` | nothing; it checks the virtual addresses that a service names | in the change that writes the service |
//!
//! `links` says which addresses the nodes have themselves, and `task_ports` which ports a node may report for a task.
//!
//! A container gets its addresses once it has a node, together with that node's own address on each network. A task that
//! fits nowhere therefore holds none, and a subnet cannot run out between a task and its node. The dispatcher holds a task
//! back until it has them.
//!
//! Invariants: every allocation is stored in the object that holds it, and a new leader reads all of them before it gives
//! out anything. An address is held until its task has ended. A removed network keeps its subnet and VXLAN id until the last
//! of its tasks has ended.

mod addresses;
mod fixed;
pub mod links;
pub mod networks;
mod pool;
mod ports;
mod subnets;
mod task_ports;

pub use addresses::Allocator;
pub use fixed::{check_fixed_addresses, fixed_address};
pub use ports::{allocate_ports, choose_ports, port_name, rival_modes};
pub use subnets::{allocate_subnet, set_default_pool};
pub use task_ports::TaskPorts;
