//! Images of this machine's real programs, which stand in for those of Docker Hub.
//!
//! ```ignore
//! let Some(nginx) = Image::nginx() else { return };
//! nginx.push(&lan, "web:latest");
//! host.skep(&format!("image push -q {}", nginx.archive("web:latest"))).ok();
//! ```

mod official;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

pub use self::official::Official;
use super::{Lan, REGISTRY, WebApp};
use crate::needs;

/// The files and the configuration of an image with one layer. A constructor returns `None` if the machine lacks the program.
pub struct Image {
    dir: TempDir,
    config: Value,
}

impl Image {
    /// What every image has: busybox, `/tmp`, `/www`, and the users root, nobody, nginx and postgres.
    pub fn busybox() -> Option<Self> {
        let busybox = find("busybox")?;
        let image = Self { dir: tempfile::Builder::new().prefix("skep-image").tempdir().unwrap(), config: json!({}) };
        for (dir, mode) in [("/", 0o755), ("/bin", 0o755), ("/www", 0o755), ("/tmp", 0o1777)] {
            image.create_dir(dir, mode);
        }
        fs::copy(&busybox, image.path("/bin/busybox")).unwrap();
        for program in output(Command::new(busybox).arg("--list")).lines().filter(|name| *name != "busybox") {
            symlink("busybox", image.path("/bin").join(program)).unwrap();
        }
        let users = [("root", 0), ("nginx", 101), ("postgres", POSTGRES_UID), ("nobody", 65534)];
        image.write("/etc/passwd", users.map(|(name, id)| format!("{name}:x:{id}:{id}::/tmp:/bin/sh\n")).concat());
        image.write("/etc/group", users.map(|(name, id)| format!("{name}:x:{id}:\n")).concat() + "nogroup:x:65534:\n");
        Some(image)
    }

    /// Answers `Welcome to nginx` on port 80, unless `/etc/nginx/conf.d/default.conf` is replaced. As in the official image,
    /// nginx starts as root, logs to `/dev/stdout`, and has workers of another user.
    pub fn nginx() -> Option<Self> {
        let config = json!({"Cmd": ["nginx", "-g", "daemon off;"], "StopSignal": "SIGQUIT"});
        let image = Self::of_programs(&["nginx"], config)?;
        image.create_dir("/var/lib/nginx", 0o755);
        image.write("/etc/nginx/nginx.conf", NGINX_CONF);
        image.write("/etc/nginx/conf.d/default.conf", r#"server { listen 80; return 200 "Welcome to nginx\n"; }"#);
        Some(image)
    }

    /// Runs as the user postgres, creates its database in `/data` if there is none, and trusts every client. It also has `psql`,
    /// `pg_isready`, `pg_dump`, `pg_dumpall` and `pg_restore`.
    pub fn postgres() -> Option<Self> {
        Self::postgres_in("/data")
    }

    /// As [`Self::postgres`], with its database in another directory.
    pub fn postgres_in(data: &str) -> Option<Self> {
        let image =
            Self::of_programs(&[], json!({"Cmd": ["sh", "/start"], "User": "postgres", "StopSignal": "SIGINT"}))?;
        image.add_postgres(&["pg_dump", "pg_dumpall", "pg_restore"], &[])?;
        // A new volume gets the owner of the image's directory.
        image.create_dir(data, 0o700);
        chown(image.path(data), Some(POSTGRES_UID), Some(POSTGRES_UID)).unwrap();
        image.write("/start", START_POSTGRES.replace("/data", data));
        Some(image)
    }

    /// Creates its databases in `/data` if there are none. As the official image, it reads `MARIADB_ROOT_PASSWORD` and
    /// `MARIADB_DATABASE`, and keeps a random password for the account `healthcheck` beside the data.
    pub fn mariadb() -> Option<Self> {
        let programs = ["mariadbd", "mariadb", "mariadb-dump", "mariadb-install-db", "my_print_defaults"];
        let image = Self::of_programs(&programs, json!({"Cmd": ["sh", "-e", "/start"]}))?;
        for path in ["/usr/share/mysql", "/usr/share/mariadb"].map(Path::new).into_iter().filter(|path| path.exists()) {
            image.add(path);
        }
        image.write("/start", START_MARIADB);
        Some(image)
    }

    /// Has `sqlite3`, and only sleeps.
    pub fn sqlite() -> Option<Self> {
        Self::of_programs(&["sqlite3"], json!({"Cmd": ["sleep", "86400"]}))
    }

    /// Serves every client, and saves nothing. It also has `redis-cli`.
    pub fn redis() -> Option<Self> {
        let config = json!({"Cmd": ["redis-server", "--protected-mode", "no", "--save", ""]});
        Self::of_programs(&["redis-server", "redis-cli"], config)
    }

    /// It also has `etcdctl`.
    pub fn etcd() -> Option<Self> {
        Self::of_programs(&["etcd", "etcdctl"], json!({"Cmd": ["etcd"]}))
    }

    /// Takes Traefik's flags as its command.
    pub fn traefik() -> Option<Self> {
        let image = Self::of_programs(&["traefik"], json!({"Entrypoint": ["traefik"]}))?;
        // This brings the dynamic loader, which Traefik needs and ldd does not list for it.
        image.add(Path::new("/usr/bin/true"));
        Some(image)
    }

    /// Has `python3` with psycopg, and a `pip` that installs nothing.
    pub fn python() -> Option<Self> {
        let python = Path::new("/usr/bin/python3");
        let packages = Path::new("/usr/lib/python3/dist-packages");
        let image = needs::condition(packages.join("psycopg").exists(), "python3-psycopg").then(Self::busybox)??;
        let ask = |code: &str| output(Command::new(python).args(["-c", &format!("import sysconfig; print({code})")]));
        let library = PathBuf::from(ask("sysconfig.get_path('stdlib')").trim());
        let libpq = Path::new("/usr/lib").join(ask("sysconfig.get_config_var('MULTIARCH')").trim()).join("libpq.so.5");
        image.add_program(python);
        let modules = fs::read_dir(library.join("lib-dynload")).unwrap().map(|entry| entry.unwrap().path());
        let files = [library.clone(), libpq, packages.join("psycopg"), packages.join("typing_extensions.py")];
        for path in files.into_iter().chain(modules) {
            image.add(&path);
        }
        // The image has no ldconfig, with which ctypes would find these.
        let finder = "import ctypes.util; ctypes.util.find_library = {'pq': 'libpq.so.5', 'c': 'libc.so.6'}.get";
        image.write(library.join("sitecustomize.py").to_str().unwrap(), finder);
        image.write_program("/bin/pip", "#!/bin/sh\n");
        Some(image)
    }

    /// Has PostgreSQL, etcd, HAProxy and the Patroni that a requirement of pip names. Its `apt-get` and `useradd` do nothing.
    pub fn patroni(requirement: &str) -> Option<Self> {
        let image = Self::python()?;
        image.add_postgres(
            &["pg_basebackup", "pg_controldata", "pg_ctl", "pg_rewind", "pg_waldump"],
            &["libpqwalreceiver"],
        )?;
        for name in ["etcd", "etcdctl", "haproxy"] {
            image.add_program(&find(name)?);
        }
        image.add(Path::new("/usr/lib/locale/C.utf8"));
        // The wheels are linked for an older glibc, in which this was a library of its own.
        image.add(Path::new(&format!("/lib/{}-linux-gnu/libpthread.so.0", std::env::consts::ARCH)));
        let packages = Path::new("/usr/lib/python3/dist-packages");
        output(Command::new("cp").arg("-rT").arg(from_pypi(requirement)?).arg(image.path(packages.to_str().unwrap())));
        for name in ["patroni", "patronictl"] {
            symlink(packages.join("bin").join(name), image.path("/bin").join(name)).unwrap();
        }
        for path in ["/bin/apt-get", "/bin/useradd"] {
            image.write_program(path, "#!/bin/sh\n");
        }
        // The copies have new times, so Python would otherwise compile its modules again at each start.
        let compile =
            ["/usr/bin/python3", "-c", "import patroni.ctl, patroni.api, patroni.ha, patroni.dcs.etcd3, psycopg"];
        output(Command::new("/usr/sbin/chroot").arg(image.path("/")).args(compile).env_clear());
        Some(image)
    }

    /// Runs a [`WebApp`] on port 80.
    pub fn webapp() -> Option<Self> {
        let image = Self::of_programs(&[], json!({"Cmd": ["webapp"]}))?;
        image.add(WebApp::program());
        fs::rename(image.path(WebApp::program().to_str().unwrap()), image.path("/bin/webapp")).unwrap();
        Some(image)
    }

    /// Declares a `VOLUME`.
    pub fn with_volume(mut self, path: &str) -> Self {
        self.config["Volumes"][path] = json!({});
        self
    }

    /// Writes a file of the image, and its directory.
    pub fn write(&self, path: &str, contents: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }

    pub fn write_program(&self, path: &str, script: &str) {
        self.write(path, script);
        fs::set_permissions(self.path(path), fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Copies a file or directory of the machine to the same path in the image, with the libraries that the file needs.
    pub fn add(&self, path: &Path) {
        // ldd fails for a file that is not linked dynamically.
        let listed = String::from_utf8(Command::new("ldd").arg(path).output().unwrap().stdout).unwrap();
        let libraries = listed.split_whitespace().filter(|word| word.starts_with('/'));
        output(Command::new("cp").args(["-rL", "--parents", "-t"]).arg(self.path("/")).arg(path).args(libraries));
    }

    /// Pushes the image to [`REGISTRY`] as `NAME:TAG`, and returns its full name.
    pub fn push(&self, lan: &Lan, name: &str) -> String {
        let url = format!("http://{}", REGISTRY.replace("registry.test", "127.0.0.1"));
        lan.outside.inside(|| self.push_to(&url, name));
        format!("{REGISTRY}/{name}")
    }

    /// Pushes the image to a registry in the calling thread's network.
    pub(super) fn push_to(&self, url: &str, name: &str) {
        let config = self.config.to_string();
        let mut push = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/push-image"));
        output(push.args([url, name]).arg(self.path("/")).env("IMAGE_CONFIG", &config[1..config.len() - 1]));
    }

    /// Writes what `docker save NAME:TAG` would, for `docker load -i` or `skep image push`. Returns the file's path, which holds
    /// on every host until the image is dropped or archived again.
    pub fn archive(&self, name: &str) -> String {
        let dir = self.dir.path();
        output(Command::new("tar").args(["-C", "root", "-cf", "layer.tar", "."]).current_dir(dir));
        let digest = output(Command::new("sha256sum").arg(dir.join("layer.tar")));
        let mut config = json!({
            "os": "linux",
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "config": self.config,
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest:.64}")]},
        });
        config["config"]["Env"] = json!(["PATH=/usr/sbin:/usr/bin:/bin"]);
        fs::write(dir.join("config.json"), config.to_string()).unwrap();
        let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
        fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
        let members = ["layer.tar", "config.json", "manifest.json"];
        output(Command::new("tar").args(["--remove-files", "-cf", "image.tar"]).args(members).current_dir(dir));
        dir.join("image.tar").display().to_string()
    }

    fn of_programs(names: &[&str], config: Value) -> Option<Self> {
        let image = Self { config, ..Self::busybox()? };
        for name in names {
            image.add_program(&find(name)?);
        }
        Some(image)
    }

    /// Adds the server with `psql` and `pg_isready`, and further programs and modules of its version.
    fn add_postgres(&self, programs: &[&str], modules: &[&str]) -> Option<()> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().map(|entry| entry.unwrap().path());
        let home = versions.filter(|home| home.join("bin/postgres").exists()).max();
        needs::condition(home.is_some(), "postgresql");
        let home = home?;
        for name in ["postgres", "initdb", "psql", "pg_isready"].iter().chain(programs) {
            self.add_program(&home.join("bin").join(name));
        }
        for name in ["plpgsql", "dict_snowball"].iter().chain(modules) {
            self.add(&home.join(format!("lib/{name}.so")));
        }
        for path in ["/usr/share/postgresql", "/usr/share/zoneinfo/UTC"] {
            self.add(Path::new(path));
        }
        Some(())
    }

    fn add_program(&self, path: &Path) {
        self.add(path);
        if !path.starts_with("/bin") {
            symlink(path, self.path("/bin").join(path.file_name().unwrap())).unwrap();
        }
    }

    fn create_dir(&self, path: &str, mode: u32) {
        fs::create_dir_all(self.path(path)).unwrap();
        fs::set_permissions(self.path(path), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn path(&self, inside: &str) -> PathBuf {
        self.dir.path().join("root").join(inside.trim_start_matches('/'))
    }
}

fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").filter(|_| needs::tool(program))?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Returns a directory with a Python package and its dependencies. Later runs use the same download.
fn from_pypi(requirement: &str) -> Option<PathBuf> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let packages = cache.join(requirement);
    if !packages.exists() {
        if !needs::condition(Path::new("/usr/lib/python3/dist-packages/pip").exists(), "python3-pip") {
            return None;
        }
        let scratch = tempfile::tempdir_in(cache).unwrap();
        let download = scratch.path().join("packages");
        let install = ["-m", "pip", "install", "--no-compile", requirement, "--target"];
        output(Command::new("/usr/bin/python3").args(install).arg(&download));
        fs::rename(download, &packages).unwrap();
    }
    Some(packages)
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

const POSTGRES_UID: u32 = 102;
const NGINX_CONF: &str = "user nginx; pid /tmp/pid; error_log stderr; events {}
    http { access_log /dev/stdout; include conf.d/*.conf; }";
const START_MARIADB: &str = r#"
    flags="--datadir=/data --skip-name-resolve --innodb-log-file-size=8M --user=root"
    : >/tmp/init.sql
    if [ ! -d /data/mysql ]; then
        /usr/bin/mariadb-install-db $flags --skip-test-db --force
        password=$(cat /proc/sys/kernel/random/uuid)
        printf '[client]\nhost=127.0.0.1\nuser=healthcheck\npassword=%s\n' $password >/data/.my-healthcheck.cnf
        echo "create database $MARIADB_DATABASE;
            grant all on *.* to root@'%' identified by '$MARIADB_ROOT_PASSWORD' with grant option;
            insert into mysql.proxies_priv (host, user, proxied_host, with_grant) values ('%', 'root', '%', 1);
            flush privileges;
            create user healthcheck@'127.0.0.1' identified by '$password';" >/tmp/init.sql
    fi
    exec mariadbd $flags --socket=/tmp/socket --init-file=/tmp/init.sql"#;
const START_POSTGRES: &str =
    "[ -e /data/PG_VERSION ] || { initdb -N /data && echo 'host all all all trust' >>/data/pg_hba.conf; }
    exec postgres -D /data -i -k /tmp";
