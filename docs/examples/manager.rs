//! The smallest embedder, a manager that runs no tasks: `cargo run --example manager DIR`.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::args_os().nth(1).ok_or("usage: manager DIR")?;
    let node = skep::Node::start(skep::Config::local(dir))?;
    println!("try: skep status --socket {}", node.socket().display());
    Err(format!("the node has stopped: {:?}", node.wait()).into())
}
