//! Opens, copies and migrates real data directories.
#![allow(clippy::unwrap_used)]
use super::*;
use crate::engine::Engine;
use crate::engine::memory::MemoryEngine;

#[test]
fn a_second_process_is_rejected_and_told_the_holder() {
    let place = tempfile::tempdir().unwrap();
    let first = DataDirectory::open(place.path(), "n1").unwrap();
    let error = DataDirectory::open(place.path(), "n1").unwrap_err().to_string();
    assert!(
        error.contains(&format!("in use by process {}", std::process::id())),
        "{error}"
    );
    drop(first);
    DataDirectory::open(place.path(), "n1").unwrap();
}

#[test]
fn another_node_or_cluster_is_rejected() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("deep/below");
    let mut directory = DataDirectory::open(&path, "n1").unwrap();
    assert_eq!(directory.cluster(), None);
    directory.bind_cluster("c1").unwrap();
    drop(directory);
    let error = DataDirectory::open(&path, "n2").unwrap_err().to_string();
    assert!(error.contains("belongs to node \"n1\""), "{error}");
    let mut directory = DataDirectory::open(&path, "n1").unwrap();
    assert_eq!(directory.cluster(), Some("c1"));
    directory.bind_cluster("c1").unwrap();
    let error = directory.bind_cluster("c2").unwrap_err().to_string();
    assert!(error.contains("belongs to cluster c1, not to c2"), "{error}");
    assert!(directory.free_bytes().unwrap() > 0);
}

#[test]
fn other_formats_and_garbage_are_rejected() {
    let place = tempfile::tempdir().unwrap();
    let identity = place.path().join("identity");
    fs::write(&identity, "format 8\nsoul n1\n").unwrap();
    let error = DataDirectory::open(place.path(), "n1").unwrap_err();
    assert!(matches!(error, DirectoryError::NewerFormat { found: 8, .. }), "{error}");
    fs::write(&identity, "format 3\nnode n1\n").unwrap();
    let error = DataDirectory::open(place.path(), "n1").unwrap_err();
    assert!(matches!(error, DirectoryError::OlderFormat { found: 3, .. }), "{error}");
    for garbage in ["", "format x\n", "format 1\n", "\u{0}\u{0}"] {
        fs::write(&identity, garbage).unwrap();
        let error = DataDirectory::open(place.path(), "n1").unwrap_err();
        assert!(matches!(error, DirectoryError::Unreadable { .. }), "{error}");
    }
}

#[test]
fn an_older_format_is_raised_only_by_its_own_node() {
    for format in OLDEST_TO_START..FORMAT_VERSION {
        let place = tempfile::tempdir().unwrap();
        let identity = place.path().join("identity");
        let text = |format| format!("format {format}\nnode n1\ncluster c1\ncopies 2\n");
        fs::write(&identity, text(format)).unwrap();
        // A start has died while it raised the format.
        fs::write(place.path().join("identity.new"), "form").unwrap();
        DataDirectory::open(place.path(), "n2").unwrap_err();
        let mut directory = DataDirectory::open(place.path(), "n1").unwrap();
        assert_eq!(fs::read_to_string(&identity).unwrap(), text(format));
        directory.raise_format().unwrap();
        assert_eq!(fs::read_to_string(&identity).unwrap(), text(7));
    }
}

#[test]
fn a_second_damaged_engine_is_not_set_aside() {
    let place = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open(place.path(), "n1").unwrap();
    directory.bind_cluster("c1").unwrap();
    directory.note_copies(3).unwrap();
    fs::create_dir(directory.engine_path("fjall")).unwrap();
    fs::write(directory.engine_path("fjall").join("version"), "garbage").unwrap();
    let kept = directory.set_engine_aside("fjall").unwrap();
    assert_eq!(fs::read_to_string(kept.join("version")).unwrap(), "garbage");
    directory.check_engine("sled").unwrap();
    fs::create_dir(directory.engine_path("fjall")).unwrap();
    let error = directory.set_engine_aside("fjall").unwrap_err();
    assert!(
        matches!(&error, DirectoryError::SetAsideBefore { path } if *path == kept),
        "{error}"
    );
    assert!(directory.engine_path("fjall").is_dir());
    drop(directory);
    let directory = DataDirectory::open(place.path(), "n1").unwrap();
    assert_eq!((directory.cluster(), directory.copies()), (Some("c1"), Some(3)));
}

#[test]
fn a_moved_directory_is_away_until_it_is_back() {
    let place = tempfile::tempdir().unwrap();
    let (path, elsewhere) = (place.path().join("data"), place.path().join("elsewhere"));
    let mut directory = DataDirectory::open(&path, "n1").unwrap();
    let mut syncer = directory.place().guard(MemoryEngine::new().syncer());
    syncer.sync().unwrap();
    fs::rename(&path, &elsewhere).unwrap();
    for is_empty in [false, true] {
        if is_empty {
            fs::create_dir(&path).unwrap();
        }
        let away = |result| matches!(result, Err(DirectoryError::Away { .. }));
        assert!(away(directory.place().check()));
        assert!(away(directory.bind_cluster("c1")));
        assert!(away(directory.set_engine_aside("fjall").map(|_| ())));
        assert!(syncer.sync().is_err());
    }
    assert_eq!(
        fs::read_dir(&path).unwrap().count(),
        0,
        "nothing was written to the wrong directory"
    );
    fs::remove_dir(&path).unwrap();
    fs::rename(&elsewhere, &path).unwrap();
    syncer.sync().unwrap();
    directory.bind_cluster("c1").unwrap();
}

#[test]
fn an_open_engine_is_not_set_aside() {
    let place = tempfile::tempdir().unwrap();
    let directory = DataDirectory::open(place.path(), "n1").unwrap();
    fs::create_dir(directory.engine_path("sled")).unwrap();
    let lock = File::create(directory.engine_path("sled").join("db")).unwrap();
    lock.lock().unwrap();
    assert!(directory.set_engine_aside("sled").is_err());
    assert!(directory.engine_path("sled").is_dir());
}

#[test]
fn an_interrupted_migration_is_finished_by_the_next_one() {
    let place = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(place.path(), "n1").unwrap());
    let mut directory = DataDirectory::open_existing(place.path()).unwrap();
    fs::create_dir(directory.engine_path("fjall")).unwrap();
    let copy = directory.begin_migration().unwrap();
    fs::create_dir(&copy).unwrap();
    fs::write(copy.join("half"), "").unwrap();
    directory.check_engine("fjall").unwrap();
    assert!(!directory.begin_migration().unwrap().exists());
    fs::create_dir(&copy).unwrap();
    // The process dies after the copy has got its name.
    fs::rename(&copy, directory.engine_path("append")).unwrap();
    let error = directory.check_engine("append").unwrap_err().to_string();
    assert!(error.contains("Run it again"), "{error}");
    directory.finish_migration("fjall", "append").unwrap();
    assert_eq!(directory.engines().unwrap(), ["append"]);
    assert!(!place.path().join(MIGRATION).exists());
}

#[test]
fn an_incomplete_engine_directory_is_ignored() {
    let place = tempfile::tempdir().unwrap();
    let directory = DataDirectory::open(place.path(), "n1").unwrap();
    fs::create_dir(place.path().join("engine-fjall.unfinished")).unwrap();
    directory.check_engine("fjall").unwrap();
    fs::create_dir(place.path().join("engine-fjall")).unwrap();
    let error = directory.check_engine("sled").unwrap_err().to_string();
    assert!(error.contains("holds data of the engine fjall"), "{error}");
}

#[test]
fn a_copy_is_noticed_until_a_node_has_run_with_it() {
    let place = tempfile::tempdir().unwrap();
    let path = |name| place.path().join(name);
    let open = |name| DataDirectory::open(&path(name), "n1").unwrap();
    // No `cp`: a child process would hold the locks of other tests for a moment.
    let copy = |from, to| {
        fs::create_dir(path(to)).unwrap();
        for entry in fs::read_dir(path(from)).unwrap().map(Result::unwrap) {
            let copy = path(to).join(entry.file_name());
            if entry.path().is_dir() {
                fs::create_dir(copy).unwrap();
            } else {
                fs::copy(entry.path(), copy).unwrap();
            }
        }
    };
    let mut original = open("original");
    fs::create_dir(original.engine_path("append")).unwrap();
    assert_eq!(original.provenance().unwrap(), Provenance::Unknown);
    original.note_running().unwrap();
    copy("original", "running");
    original.note_stopped().unwrap();
    copy("original", "stopped");
    drop(original);
    fs::rename(path("original"), path("renamed")).unwrap();
    assert_ne!(open("renamed").provenance().unwrap(), Provenance::Copy);
    // An archive was unpacked into the same directories.
    fs::rename(path("running").join("STARTED"), path("renamed").join("STARTED")).unwrap();
    assert_eq!(open("renamed").provenance().unwrap(), Provenance::Copy);

    let mut running = open("running");
    assert!(matches!(running.accept_move(), Err(DirectoryError::NotStopped { .. })));
    running.expect_new_engine().unwrap();
    assert_eq!(running.provenance().unwrap(), Provenance::Copy);
    running.note_running().unwrap();
    assert_ne!(running.provenance().unwrap(), Provenance::Copy);

    assert_eq!(open("stopped").provenance().unwrap(), Provenance::Copy);
    open("stopped").accept_move().unwrap();
    assert_ne!(open("stopped").provenance().unwrap(), Provenance::Copy);
}

#[test]
fn a_leftover_temporary_file_is_ignored() {
    let place = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(place.path(), "n1").unwrap());
    fs::write(place.path().join("identity.new"), "form").unwrap();
    let mut directory = DataDirectory::open(place.path(), "n1").unwrap();
    directory.bind_cluster("c1").unwrap();
}

#[test]
fn an_original_stays_one_when_it_gets_another_engine() {
    let folder = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open(folder.path(), "n1").unwrap();
    fs::create_dir(directory.engine_path("fjall")).unwrap();
    directory.note_running().unwrap();
    fs::create_dir_all(folder.path().join(MIGRATION).join("engine")).unwrap();
    directory.finish_migration("fjall", "append").unwrap();
    assert_eq!(directory.provenance().unwrap(), Provenance::Original);
}
