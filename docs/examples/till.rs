//! Tills take orders, also without a majority, and their leader delivers each to a receiver that drops repeats.
//!
//! Run `till receive LEDGER_FILE LISTEN` once, and on each box `till NAME DIR SECRET_FILE RECEIVER LISTEN FOUNDER...`.
//! Each line of a till's input is an order. It is safe on that box's disk once the till has printed `accepted`.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use signal_hook::consts::{SIGINT, SIGTERM};
use skep_embed::{End, Lead, Map, Node};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const PERIOD: Duration = Duration::from_millis(200);
const UPLINK_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (name, dir, secret_file, receiver, listen, founders) = match &arguments[..] {
        [verb, ledger, listen] if verb == "receive" => return receive(ledger, listen),
        [name, dir, secret, to, listen, founders @ ..] => (name, Path::new(dir), secret, to.parse()?, listen, founders),
        _ => return Err("usage: till NAME DIR SECRET_FILE RECEIVER LISTEN FOUNDER... | receive FILE LISTEN".into()),
    };
    let mut signals = signal_hook::iterator::Signals::new([SIGTERM, SIGINT])?;
    let builder = Node::builder(dir.join("skep")).name(name).listen(listen);
    let node = builder.founders(founders, fs::read(secret_file)?).start()?;
    let stopping = node.clone();
    std::thread::spawn(move || signals.forever().next().map(|_| stopping.stop(Duration::from_secs(4))));

    let spool = dir.join("spool");
    fs::create_dir_all(&spool)?;
    File::open(dir)?.sync_all()?;
    let own_spool = spool.clone();
    std::thread::spawn(move || {
        for order in std::io::stdin().lines().map_while(|line| line.ok()) {
            match record(&own_spool, &order) {
                Ok(id) => println!("accepted {id} {order}"),
                Err(why) => println!("refused {order}: {why}"),
            }
        }
    });
    let end = std::thread::scope(|threads| {
        threads.spawn(|| {
            while node.sleep(PERIOD) {
                share(&spool, &node.map("orders"), name).unwrap_or_else(|why| eprintln!("orders wait here: {why}"));
            }
        });
        node.while_leading(|lead| deliver(&node, lead, receiver).inspect_err(|why| eprintln!("cannot deliver: {why}")))
    });
    if end == End::Stopped { Ok(()) } else { Err(end.to_string().into()) }
}

/// Stores an order as a file of the spool, and returns its id. The random part keeps ids unique if the clock is wrong.
fn record(spool: &Path, order: &str) -> Result<String> {
    if order.len() > 1000 {
        return Err("it is too long".into());
    }
    let id = format!("{:014}-{:016x}", UNIX_EPOCH.elapsed()?.as_millis(), RandomState::new().hash_one(order));
    let draft = spool.with_extension("new");
    fs::write(&draft, order)?;
    File::open(&draft)?.sync_all()?;
    fs::rename(&draft, spool.join(&id))?;
    File::open(spool)?.sync_all()?;
    Ok(id)
}

/// Moves the spool into the map. Each order is written together with this box's mark, which names it. After a crash or an
/// unknown outcome, either the mark shows that write, or its version lets only one of the two attempts take effect.
fn share(spool: &Path, orders: &Map, name: &str) -> Result {
    let mark_key = format!("mark/{name}");
    let mut files = fs::read_dir(spool)?.collect::<std::io::Result<Vec<_>>>()?;
    files.sort_by_key(fs::DirEntry::file_name);
    for file in files {
        let id = file.file_name().to_string_lossy().into_owned();
        let mark = orders.get(&mark_key)?;
        if mark.as_ref().is_none_or(|mark| mark.value != id.as_bytes()) {
            let write = orders.transaction().require(&mark_key, mark.map(|mark| mark.version)).put(&mark_key, &id);
            write
                .put(&format!("order/{id}"), fs::read(file.path())?)
                .commit()?
                .ok_or("an earlier attempt was first")?;
        }
        fs::remove_file(file.path())?;
        File::open(spool)?.sync_all()?;
    }
    Ok(())
}

/// The leader's work. An error hands the lead to another box. An order whose removal has failed is sent again.
fn deliver(node: &Node, lead: &Lead, receiver: SocketAddr) -> Result {
    let orders = node.map("orders").fenced(lead);
    while lead.sleep(PERIOD) {
        for (key, order) in orders.list_after("order/", None, 100)? {
            // A stop waits for one order, and not for the whole page.
            if !lead.sleep(Duration::ZERO) {
                return Ok(());
            }
            let mut uplink = TcpStream::connect_timeout(&receiver, UPLINK_TIMEOUT)?;
            uplink.set_read_timeout(Some(UPLINK_TIMEOUT))?;
            uplink.write_all(&[key.trim_start_matches("order/").as_bytes(), b" ", &order.value, b"\n"].concat())?;
            if read_line(&uplink)? != "ok\n" {
                return Err("the receiver has refused the order".into());
            }
            orders.remove(&key)?;
        }
    }
    Ok(())
}

/// Stands in for your server. It appends each order to its ledger once, and answers only when that is on disk.
fn receive(path: &str, listen: &str) -> Result {
    let mut ledger = File::options().create(true).append(true).open(path)?;
    let mut seen: std::collections::HashSet<_> =
        fs::read_to_string(path)?.split_inclusive('\n').map(String::from).collect();
    for mut till in TcpListener::bind(listen)?.incoming().flatten() {
        till.set_read_timeout(Some(UPLINK_TIMEOUT / 2))?;
        let Ok(line) = read_line(&till) else { continue };
        if seen.insert(line.clone()) {
            ledger.write_all(line.as_bytes())?;
            ledger.sync_data()?;
        } else {
            print!("repeat {line}");
        }
        till.write_all(b"ok\n").unwrap_or_else(|why| eprintln!("cannot answer: {why}"));
    }
    Ok(())
}

fn read_line(stream: &TcpStream) -> Result<String> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    if line.ends_with('\n') { Ok(line) } else { Err("the connection has ended".into()) }
}
