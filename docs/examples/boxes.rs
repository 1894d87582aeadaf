//! Three boxes share their settings, each drives its own fan, and one reads the meter.
//!
//! Run the same program on each: `boxes DIR SECRET_FILE LISTEN 10.0.0.1:4242 10.0.0.2:4242 10.0.0.3:4242`.
//! Change a setting with `skep map put settings mode eco --data-dir DIR`.

use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use skep_embed::{End, Event, Node, Watch};

const PERIOD: Duration = Duration::from_secs(1);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, secret_file, listen, founders @ ..] = &arguments[..] else {
        return Err("usage: boxes DIR SECRET_FILE LISTEN FOUNDER...".into());
    };
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let node =
        Node::builder(dir).listen(listen).founders(founders, std::fs::read(secret_file)?).boot_alone().start()?;
    let stopping = node.clone();
    std::thread::spawn(move || {
        signals.forever().next();
        stopping.stop(Duration::from_secs(4));
    });

    let watch = node.map("settings").watch()?;
    let end = std::thread::scope(|threads| {
        threads.spawn(|| print_changes(watch));
        threads.spawn(|| drive_fan(&node));
        node.while_leading(|lead| {
            while lead.sleep(PERIOD) {
                let version = node.map("meter").fenced(lead).put("last", lead.fence().to_string())?;
                println!("meter read in version {version} with the fence {}", lead.fence());
            }
            Ok(())
        })
    });
    match end {
        End::Stopped => Ok(()),
        end => Err(end.to_string().into()),
    }
}

/// Reads this box's own copy of the settings, so the fan also runs without a majority.
fn drive_fan(node: &Node) {
    while node.sleep(PERIOD) {
        match node.map("settings").get_local("mode") {
            Ok(Some(mode)) => println!("the fan runs in the mode {}", String::from_utf8_lossy(&mode.value)),
            Ok(None) => println!("the fan runs in the mode normal"),
            Err(why) => println!("the fan runs without settings: {why}"),
        }
    }
}

fn print_changes(watch: Watch) {
    for event in watch {
        match event {
            Event::All(all) => {
                println!("settings as of version {}", all.values().map(|it| it.version).max().unwrap_or(0))
            }
            Event::Set(key, entry) => println!("{key} has changed in version {}", entry.version),
            Event::CutOff => println!("cut off: the settings may be old"),
            _ => {}
        }
    }
}
