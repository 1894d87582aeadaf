//! A mirror of Docker Hub on the loopback, with `nginx` and `postgres`. Both are made from this machine's programs.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::eventually;

/// Guests reach it as `mirror.local:5000`.
pub struct Mirror {
    pub(super) port: u16,
    registry: Child,
    dir: TempDir,
}

impl Mirror {
    #[track_caller]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("skep-mirror").tempdir().unwrap();
        // A guest that is kept remembers the port.
        let wanted = if super::guest::is_kept() { 5000 } else { 0 };
        let port = TcpListener::bind(("127.0.0.1", wanted)).unwrap().local_addr().unwrap().port();
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: .}}}}\nhttp: {{addr: '127.0.0.1:{port}'}}\n"
        );
        std::fs::write(dir.path().join("registry.yml"), config).unwrap();
        let mut command = Command::new("docker-registry");
        command.args(["serve", "registry.yml"]).current_dir(dir.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let mirror = Self { port, registry: command.spawn().unwrap(), dir };
        eventually("the mirror listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        let mut build = Command::new("bash");
        build.args([
            "-ec",
            IMAGES,
            concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/push-image"),
            &format!("http://127.0.0.1:{port}"),
        ]);
        assert!(build.current_dir(mirror.dir.path()).status().unwrap().success(), "cannot make the images");
        mirror
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let _ = (self.registry.kill(), self.registry.wait());
    }
}

/// As in the official images, nginx starts as root, logs to `/dev/stdout`, and has workers of another user.
const IMAGES: &str = r#"
    # tree NAME FILE...: busybox, and these files with their libraries.
    tree() {
        install -d -m 755 $1/{bin,etc}; install -d -m 1777 $1/tmp; cp "$(command -v busybox)" $1/bin
        for program in $(busybox --list); do [ -e $1/bin/$program ] || ln -s busybox $1/bin/$program; done
        printf '%s\n' root:x:0:0::/root:/bin/sh $1:x:101:101::/var/lib/$1:/bin/sh >$1/etc/passwd
        printf '%s\n' root:x:0: $1:x:101: >$1/etc/group
        cp -rL --parents -t $1 "${@:2}" $(ldd "${@:2}" 2>/dev/null | grep -oP '(?<=\s)/\S+(?= \()' | sort -u)
    }
    tree nginx /usr/sbin/nginx /usr/lib/nginx/modules/ngx_stream_module.so
    mkdir -p nginx/{etc/nginx,var/lib/nginx}
    echo 'user nginx; pid /tmp/pid; error_log stderr; events {}
        http { access_log /dev/stdout; server { listen 80; return 200 "Welcome to nginx\n"; } }' >nginx/etc/nginx/nginx.conf
    IMAGE_CONFIG='"Cmd":["nginx","-g","daemon off;"],"StopSignal":"SIGQUIT"' "$0" "$1" library/nginx:latest nginx

    bin=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1)
    tree postgres $bin/{postgres,initdb,psql,pg_isready} ${bin%/*}/lib/{plpgsql,dict_snowball}.so /usr/share/postgresql /usr/share/zoneinfo/UTC
    ln -s $bin/{psql,pg_isready} postgres/bin
    install -d -o 101 -g 101 -m 700 postgres/data
    echo "[ -e /data/PG_VERSION ] || { $bin/initdb -N /data && echo 'host all all all trust' >>/data/pg_hba.conf; }
        exec $bin/postgres -D /data -i -k /tmp" >postgres/start
    IMAGE_CONFIG='"Cmd":["sh","/start"],"User":"postgres","StopSignal":"SIGINT"' "$0" "$1" library/postgres:latest postgres
"#;
