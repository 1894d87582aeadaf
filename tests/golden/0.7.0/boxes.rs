//! Three boxes share their settings, each drives its own fan, and one reads the meter.
//!
//! Run the same program on each: `boxes DIR SECRET_FILE LISTEN 10.0.0.1:4242 10.0.0.2:4242 10.0.0.3:4242`.
//! Change a setting with `skep map put settings mode eco --data-dir DIR`.

use std::time::Duration;

use skep_embed::types::object::{ServiceMode, ServiceSpec};
use skep_embed::{End, Error, Event, Node, TaskContext};

const PERIOD: Duration = Duration::from_secs(1);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [dir, secret_file, listen, founders @ ..] = &arguments[..] else {
        return Err("usage: boxes DIR SECRET_FILE LISTEN FOUNDER...".into());
    };
    let node = Node::builder(dir)
        .listen(listen)
        .founders(founders, std::fs::read(secret_file)?)
        .boot_alone()
        .function("fan", drive_fan)
        .start()?;

    let watch = node.map("settings").watch()?;
    std::thread::spawn(move || {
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
    });

    // Without a majority the box goes on: its fan resumes by itself.
    if let Err(why) = node.wait_until_ready(Duration::from_secs(60)) {
        println!("going on alone: {why}");
    }
    while let Some(lead) = node.lead() {
        let fans = ServiceSpec { mode: ServiceMode::Global, ..ServiceSpec::function("fans", "fan", "/dev/fan0") };
        if let Err(why) = node.ensure_service(fans) {
            println!("{why}");
        }
        while lead.sleep(PERIOD) {
            match node.map("meter").fenced(&lead).put("last", lead.fence().to_string()) {
                Ok(version) => println!("meter read in version {version} with the fence {}", lead.fence()),
                Err(Error::Deposed) => break,
                Err(other) => println!("{other}"),
            }
        }
    }
    match node.wait_for_end() {
        End::Stopped => Ok(()),
        end => Err(end.to_string().into()),
    }
}

fn drive_fan(task: &TaskContext) -> Result<(), Box<dyn std::error::Error>> {
    let device = std::str::from_utf8(task.payload())?;
    loop {
        let mode = task.map("settings").get_local("mode")?.map_or(b"normal".to_vec(), |entry| entry.value);
        println!("{device} runs in the mode {}", String::from_utf8_lossy(&mode));
        if !task.sleep(PERIOD) {
            return Ok(());
        }
    }
}
