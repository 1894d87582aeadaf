use std::fs;
use std::os::unix::fs::symlink;

use super::*;

/// A temporary directory with the tree `top`, and with `outside/secret`, which no walk of `top` may reach.
struct Fixture(tempfile::TempDir);

impl Fixture {
    /// Creates these files below `top`, with their directories.
    fn with(files: &[&str]) -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        fs::create_dir(fixture.path("top")).unwrap();
        let files = files.iter().map(|file| format!("top/{file}"));
        for file in files.chain(["outside/secret".to_owned()]) {
            let path = fixture.path(&file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn walker(&self) -> Walker {
        Walker::inside(fs::File::open(self.path("top")).unwrap().as_fd()).unwrap()
    }

    /// Moves a directory out of the tree, and puts a link to `outside` in its place.
    fn replace_with_link(&self, name: &str) {
        fs::rename(self.path(name), self.path("moved")).unwrap();
        symlink(self.path("outside"), self.path(name)).unwrap();
    }

    /// Creates a chain of directories below `top`, which may be longer than any path.
    fn nest(&self, levels: usize) {
        let mut dir = OwnedFd::from(fs::File::open(self.path("top")).unwrap());
        for _ in 0..levels {
            rustix::fs::mkdirat(&dir, c"deep", Mode::RWXU).unwrap();
            dir = openat(&dir, c"deep", HANDLE, Mode::empty()).unwrap();
        }
    }

    fn bottom_up(&self) -> io::Result<Vec<String>> {
        let mut paths = Vec::new();
        visit_bottom_up(&self.path("top"), &mut |entry| {
            paths.push(entry.path.display().to_string());
            Ok(())
        })?;
        Ok(paths)
    }

    /// Scans all of `top`, and calls `meanwhile` with each path after its status was read.
    fn scan(&self, meanwhile: impl Fn(&str)) -> (Vec<String>, io::Result<()>) {
        let mut paths = Vec::new();
        let result = scan(&self.path("top"), |walker, name| {
            if walker.status(name)?.kind == FileType::Directory {
                walker.postpone(name);
            }
            let path = walker.path_of(name).display().to_string();
            meanwhile(&path);
            paths.push(path);
            Ok(())
        });
        paths.sort();
        (paths, result)
    }
}

fn step(walker: &mut Walker) -> Step {
    walker.step().unwrap().unwrap()
}

#[test]
fn a_directory_is_visited_after_its_contents_and_a_link_is_not_followed() {
    let tree = Fixture::with(&[]);
    fs::create_dir_all(tree.path("top/a/b")).unwrap();
    symlink(tree.path("outside"), tree.path("top/a/b/link")).unwrap();
    assert_eq!(tree.bottom_up().unwrap(), ["top/a/b/link", "top/a/b", "top/a", "top"]);
    assert_eq!(tree.scan(|_| {}).0, ["a", "a/b", "a/b/link"]);

    tree.replace_with_link("top");
    assert_eq!(tree.bottom_up().unwrap(), ["top"]);
}

#[test]
fn entries_that_vanish_are_left_out() {
    let tree = Fixture::with(&["a", "b", "c"]);
    let mut visits = 0;
    let mut remove_all = |_: &Entry<'_>| -> io::Result<()> {
        visits += 1;
        for name in ["top/a", "top/b", "top/c"] {
            let _ = fs::remove_file(tree.path(name));
        }
        Ok(())
    };
    visit_bottom_up(&tree.path("top"), &mut remove_all).unwrap();
    assert_eq!(visits, 2, "the first file and the top");

    fs::create_dir(tree.path("top/dir")).unwrap();
    let (paths, result) = tree.scan(|_| fs::remove_dir(tree.path("top/dir")).unwrap());
    assert_eq!(paths, ["dir"]);
    result.unwrap();

    fs::remove_dir(tree.path("top")).unwrap();
    assert!(tree.bottom_up().unwrap().is_empty());
}

#[test]
fn an_error_of_the_visitor_names_the_entry() {
    let tree = Fixture::with(&["a/file"]);
    let error = visit_bottom_up(&tree.path("top"), &mut |_| Err(Errno::ACCESS.into())).unwrap_err();
    assert_eq!(error.to_string(), "\"top/a/file\": Permission denied");
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
}

#[test]
fn a_directory_that_becomes_a_link_before_it_is_opened_is_not_entered() {
    let tree = Fixture::with(&["a/file", "b/file"]);
    let (paths, result) = tree.scan(|path| {
        if path == "a" {
            tree.replace_with_link("top/a");
        }
    });
    assert_eq!(paths, ["a", "b", "b/file"]);
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotADirectory);
}

#[test]
fn a_directory_that_becomes_a_link_after_it_is_opened_is_still_the_one_that_is_read() {
    let tree = Fixture::with(&["a/file"]);
    let mut walker = tree.walker();
    assert_eq!(step(&mut walker), Step::Entry(c"a".to_owned()));
    let handle = walker.open(c"a").unwrap();
    tree.replace_with_link("top/a");
    walker.enter(c"a", handle).unwrap();
    assert_eq!(step(&mut walker), Step::Entry(c"file".to_owned()));
    assert_eq!(step(&mut walker), Step::Left(c"a".to_owned()));

    let link = walker.open(c"a").unwrap();
    assert_eq!(walker.enter(c"a", link).unwrap_err().kind(), io::ErrorKind::NotADirectory);
}

#[test]
fn a_pinned_path_stays_in_its_directory_when_that_becomes_a_link() {
    let fixture = Fixture::with(&["inner/secret"]);
    let mut walker = fixture.walker();
    walker.open_and_enter(c"inner").unwrap();
    fixture.replace_with_link("top/inner");

    fs::write(walker.pinned_path(c"secret"), "changed").unwrap();

    assert_eq!(fs::read_to_string(fixture.path("moved/secret")).unwrap(), "changed");
    assert_eq!(fs::read_to_string(fixture.path("outside/secret")).unwrap(), "");
}

#[test]
fn a_walker_whose_directory_was_moved_does_not_return_to_another_parent() {
    let tree = Fixture::with(&["a/file"]);
    let mut walker = tree.walker().with_max_open_parents(0);
    assert_eq!(step(&mut walker), Step::Entry(c"a".to_owned()));
    walker.postpone(c"a");
    assert_eq!(step(&mut walker), Step::Postponed(c"a".to_owned()));
    walker.open_and_enter(c"a").unwrap();
    assert_eq!(step(&mut walker), Step::Entry(c"file".to_owned()));

    fs::rename(tree.path("top/a"), tree.path("outside/a")).unwrap();
    assert!(walker.step().unwrap_err().downcast::<DirectoryMoved>().is_ok());
}

#[test]
fn a_bottom_up_walk_reaches_any_depth_and_every_branch_there() {
    let tree = Fixture::with(&[]);
    tree.nest(1500);
    let fork = format!("top{}", "/deep".repeat(2 * MAX_OPEN_PARENTS));
    fs::create_dir(tree.path(&format!("{fork}/branch"))).unwrap();
    fs::write(tree.path(&format!("{fork}/branch/file")), "").unwrap();

    let paths = tree.bottom_up().unwrap();

    assert_eq!(paths.len(), 1503);
    let position = |path: &str| paths.iter().position(|visited| visited == path).unwrap();
    assert!(position(&format!("{fork}/branch/file")) < position(&format!("{fork}/branch")));
    assert!(position(&format!("{fork}/branch")) < position(&fork));
    assert!(position(&format!("top{}", "/deep".repeat(1500))) < position(&fork));
    assert_eq!(position("top"), 1502);
    crate::sys::tree::remove(&tree.path("top")).unwrap();
}

#[test]
fn a_scan_reaches_any_depth_with_few_descriptors() {
    let tree = Fixture::with(&[]);
    tree.nest(1500);
    let mut directories = 0;
    scan(&tree.path("top"), |walker, name| {
        let open_parents = walker.parents.iter().filter(|parent| matches!(parent.directory, ParentDirectory::Open(_)));
        assert!(open_parents.count() <= MAX_OPEN_PARENTS);
        directories += 1;
        walker.postpone(name);
        Ok(())
    })
    .unwrap();
    assert_eq!(directories, 1500);
    crate::sys::tree::remove(&tree.path("top")).unwrap();
}

#[test]
fn a_confined_walker_opens_no_other_mount() {
    let (walker, name) = Walker::above(Path::new("/proc")).unwrap();
    assert!(walker.open_directory(&name).is_ok());
    for source in [mount_id as MountIdSource, mount_id_from_proc] {
        let (walker, name) = Walker::above(Path::new("/proc")).unwrap();
        let walker = walker.within_mount(source).unwrap();
        assert_eq!(walker.open_directory(&name).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    }
}

#[test]
fn both_sources_of_mount_ids_agree() {
    for path in ["/", "/proc"] {
        let dir = fs::File::open(path).unwrap();
        assert_eq!(mount_id(dir.as_fd()).unwrap(), mount_id_from_proc(dir.as_fd()).unwrap());
    }
}
