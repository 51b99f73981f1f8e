//! Tests the store on a directory. `tests/conformance/test_backup.py` covers buckets.

#[cfg(feature = "backup")]
mod encoded;

use std::{
    fs,
    path::{Path, PathBuf},
};

use chronik_rules::disaster_recovery::{ClusterRecord, LogEnd};
use futures_util::future::join_all;

use super::{source::RestoreSource, transfer::PART_BYTES, *};

const HOUR_MS: u64 = 3_600_000;
const WEEK: Duration = Duration::from_secs(7 * 86_400);

#[tokio::test]
async fn golden_store_is_read_and_its_manifest_reproduced() {
    let last = BackupOrigin {
        is_requested: true,
        is_final: true,
        log_end: Some(LogEnd::new(3, 43)),
        branch: Some(1),
        ..origin(1)
    };
    for (name, origin) in [
        ("backup-store-1", origin(1)),
        ("backup-store-1-final", last),
    ] {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state")
            .join(name);
        let store = open(&root);
        assert_eq!(store.read_record().await, Ok(Some((3, "{}\n".into()))));
        assert_eq!(store.read_record_at(3).await, Ok(Some("{}\n".into())));
        assert_eq!(store.read_record_at(2).await, Ok(None));
        let [backup] = store.list().await.unwrap().try_into().unwrap();
        assert_eq!(
            (backup.id.as_str(), backup.number, &backup.origin),
            ("7-9f3c1a7e", 7, &origin)
        );
        assert_eq!(
            backup.to_manifest(),
            fs::read(path(&root, &backup, Kind::Manifest)).unwrap()
        );
        store.verify(&backup).await.unwrap();
    }
}

#[tokio::test]
async fn one_of_many_writers_creates_a_record() {
    let (dir, store) = empty();
    assert_eq!(store.read_record().await, Ok(None));
    for number in [9, 10] {
        let won =
            join_all((0..8).map(|writer| store.write_record(number, vec![writer].into()))).await;
        let winners: Vec<u8> = (0..8)
            .filter(|it| won[usize::from(*it)].clone().unwrap())
            .collect();
        assert_eq!(
            store.read_record().await,
            Ok(Some((number, winners.into())))
        );
    }
    fs::remove_file(
        dir.path()
            .join("default/records")
            .join(layout::record_name(10)),
    )
    .unwrap();
    assert_eq!(store.read_record().await.unwrap().unwrap().0, 9);
}

#[tokio::test]
async fn missing_directory_is_an_error_and_is_not_created() {
    let (dir, store) = empty();
    store.check().await.unwrap();
    fs::remove_dir(dir.path()).unwrap();
    let written = store.write_record(1, Bytes::new()).await;
    for error in [
        written.err(),
        store.read_record().await.err(),
        store.list().await.err(),
    ] {
        assert!(
            error
                .unwrap()
                .0
                .ends_with("the directory does not exist: mount or create it")
        );
    }
}

#[tokio::test]
async fn sizes_around_a_part_round_trip() {
    let (_dir, store) = empty();
    let data = Bytes::from(b"0123456".repeat(PART_BYTES / 3));
    for size in [1, PART_BYTES, 2 * PART_BYTES + 1] {
        let chunks = [data.slice(..1), Bytes::new(), data.slice(1..size)].map(Ok);
        let backup = store
            .upload(origin(1), Encoding::Plain, stream::iter(chunks).boxed())
            .await
            .unwrap();
        let read: Vec<_> = store
            .download(&backup)
            .await
            .unwrap()
            .try_collect()
            .await
            .unwrap();
        assert!(read.concat() == data[..size], "{size}");
    }
}

#[tokio::test]
async fn failed_or_empty_snapshot_leaves_nothing() {
    let (dir, store) = empty();
    for chunks in [
        vec![],
        vec![
            Ok(vec![0; 2 * PART_BYTES].into()),
            Err(io::Error::other("cut")),
        ],
    ] {
        store
            .upload(origin(1), Encoding::Plain, stream::iter(chunks).boxed())
            .await
            .unwrap_err();
    }
    assert_eq!(
        fs::read_dir(dir.path().join("default/backups"))
            .unwrap()
            .count(),
        0
    );
}

#[tokio::test]
async fn damage_is_visible_to_other_agents_and_hides_no_backup() {
    let (dir, store) = empty();
    upload(&store, 1).await;
    for (kind, content) in [
        (Kind::Snapshot(Format::Plain), "dato"),
        (Kind::Snapshot(Format::Plain), "da"),
        (Kind::Manifest, "{"),
    ] {
        fs::write(path(dir.path(), &upload(&store, 1).await, kind), content).unwrap();
    }
    fs::remove_file(path(
        dir.path(),
        &upload(&store, 1).await,
        Kind::Snapshot(Format::Plain),
    ))
    .unwrap();
    for backup in &store.list().await.unwrap()[1..] {
        store.verify(backup).await.unwrap_err();
    }
    let listed = open(dir.path()).list().await.unwrap();
    assert_eq!(
        listed.iter().map(|it| it.is_corrupt).collect::<Vec<_>>(),
        [false, true, true, true, true]
    );
}

#[tokio::test]
async fn read_error_fails_the_listing_only_for_the_newest_manifest() {
    let (dir, store) = empty();
    let manifest = path(dir.path(), &upload(&store, 1).await, Kind::Manifest);
    fs::remove_file(&manifest).unwrap();
    fs::create_dir(&manifest).unwrap();
    store.list().await.unwrap_err();
    let newer = upload(&store, 1).await;
    assert_eq!(store.list().await, Ok(vec![newer]));
}

#[tokio::test]
async fn snapshot_without_manifest_is_removed_once_its_own_cluster_has_a_newer_one() {
    let (dir, store) = empty();
    let orphans = [upload(&store, 1).await, upload(&store, 2).await];
    for orphan in &orphans {
        fs::remove_file(path(dir.path(), orphan, Kind::Manifest)).unwrap();
    }
    for expected in [[true, true], [false, true]] {
        upload(&store, 1).await;
        assert_eq!(
            orphans
                .each_ref()
                .map(|it| path(dir.path(), it, Kind::Snapshot(Format::Plain)).exists()),
            expected
        );
    }
}

#[test]
fn retention_thins_out_and_survives_clock_jumps() {
    let mut backups = Vec::new();
    for number in 0..10 * 288 {
        backups.push(described(number, 1, number * HOUR_MS / 12));
        backups = kept(&backups, WEEK);
    }
    let minutes_old: Vec<_> = backups
        .iter()
        .rev()
        .map(|it| (10 * 288 - 1 - it.number) * 5)
        .collect();
    let expected = (0..60)
        .step_by(5)
        .chain((60..1440).step_by(60))
        .chain((1440..=7 * 1440).step_by(1440));
    assert_eq!(minutes_old, expected.collect::<Vec<_>>());
    for unix_ms in [0, u64::MAX] {
        let jumped = [backups.clone(), vec![described(9999, 1, unix_ms)]].concat();
        assert_eq!(kept(&jumped, WEEK).len(), backups.len() - 1);
    }
}

/// Tries every sequence of five kinds of backup, after a history that is at the limit.
#[test]
fn retention_never_loses_recent_good_or_foreign_backups() {
    let is_safe = |rule: fn(&[Backup]) -> Vec<Backup>| {
        (0..5_u64.pow(4)).all(|choices| {
            let mut backups: Vec<_> = (0..16)
                .map(|number| described(number, 1, 99 * HOUR_MS))
                .collect();
            backups[0].origin = origin(2);
            for (backup, place) in backups[12..].iter_mut().zip(0..) {
                match choices / 5_u64.pow(place) % 5 {
                    0 => backup.is_corrupt = true,
                    1 => backup.origin = origin(2),
                    2 => backup.origin.unix_ms = 0,
                    3 => backup.origin.unix_ms = u64::MAX,
                    _ => {}
                }
            }
            let left = rule(&backups);
            let (foreign, own): (Vec<_>, Vec<_>) =
                backups.iter().partition(|it| it.origin == origin(2));
            let recent = own.into_iter().rev().filter(|it| !it.is_corrupt).take(12);
            recent.chain(foreign).all(|needed| left.contains(needed))
        })
    };
    assert!(is_safe(|backups| kept(backups, Duration::ZERO)));
    let counts_corrupt_as_good = |backups: &[Backup]| {
        let all_good: Vec<_> = backups
            .iter()
            .map(|it| Backup {
                is_corrupt: false,
                ..it.clone()
            })
            .collect();
        kept(&all_good, Duration::ZERO)
    };
    assert!(!is_safe(counts_corrupt_as_good));
}

/// Tries a lasting clock jump in either direction at each step, for a backup at either end of its day.
#[test]
fn requested_backup_lasts_for_the_retention_period_and_then_expires() {
    for (step_ms, steps) in [(2 * HOUR_MS, 36), (HOUR_MS / 12, 24)] {
        let retention = Duration::from_millis(step_ms * steps);
        let lifetime = |is_requested, taken_ms, jump_at, jumped_ms| {
            let mut backups = vec![described(0, 1, taken_ms)];
            backups[0].origin.is_requested = is_requested;
            (1..3 * steps).find(|step| {
                let start_ms = if *step < jump_at { taken_ms } else { jumped_ms };
                backups.push(described(*step, 1, start_ms + step * step_ms));
                backups = kept(&backups, retention);
                backups[0].number > 0
            })
        };
        let is_safe = |is_requested| {
            let mut jumps = (1..=steps).flat_map(|at| [(at, 0), (at, 9600 * HOUR_MS - 1)]);
            jumps.all(|(at, to)| {
                [2400 * HOUR_MS - 1, 2400 * HOUR_MS]
                    .iter()
                    .all(|taken_ms| lifetime(is_requested, *taken_ms, at, to).unwrap() >= steps)
            })
        };
        assert_eq!([true, false].map(is_safe), [true, false], "{retention:?}");
    }
}

/// Three hosts upload in any order, and the one that lags most then restarts every day.
#[test]
fn final_backups_displace_neither_a_better_one_nor_a_scheduled_one() {
    let is_safe = |is_final| {
        (0..27).all(|choices| {
            let mut backups: Vec<_> = (0..12).map(|number| described(number, 1, 0)).collect();
            let positions =
                [1, 3, 9].map(|place| [(50, 50), (50, 52), (51, 51)][choices / place % 3]);
            for ((index, end), number) in positions.into_iter().chain([(50, 49); 30]).zip(12_u64..)
            {
                let mut backup = described(number, 1, number.saturating_sub(14) * 24 * HOUR_MS);
                let (index, log_end) = (Some(index), Some(LogEnd::new(1, end)));
                backup.origin = BackupOrigin {
                    is_final,
                    index,
                    log_end,
                    ..backup.origin
                };
                backups.push(backup);
            }
            kept(&backups, WEEK) == [&backups[..15], &backups[33..]].concat()
        })
    };
    assert!(is_safe(true) && !is_safe(false));
}

#[tokio::test]
async fn final_uploads_leave_a_slower_one_alone() {
    let (dir, store) = empty();
    let slow = upload(&store, 1).await;
    fs::rename(
        path(dir.path(), &slow, Kind::Manifest),
        path(dir.path(), &slow, Kind::Partial(Format::Plain)),
    )
    .unwrap();
    for _ in 0..2 {
        let origin = BackupOrigin {
            is_final: true,
            ..origin(1)
        };
        store
            .upload(
                origin,
                Encoding::Plain,
                stream::iter([Ok("data".into())]).boxed(),
            )
            .await
            .unwrap();
    }
    assert!(
        [Kind::Partial(Format::Plain), Kind::Snapshot(Format::Plain)]
            .iter()
            .all(|kind| path(dir.path(), &slow, *kind).exists())
    );
}

#[tokio::test]
async fn names_identify_a_store_under_any_spelling() {
    for (url, name) in [
        ("s3://b/p/?region=r&endpoint=http://h", "s3://b/p/c"),
        ("gs://b", "gs://b/c"),
        ("az://b/p?account=a", "az://a/b/p/c"),
        ("/a//b/./", "file:///a/b/c"),
    ] {
        assert_eq!(StoreUrl::parse(url).unwrap().location().name("c"), name);
    }
    let ((dir, store), (other, copy)) = (empty(), empty());
    let (names, link) = (store.names().await.unwrap(), other.path().join("link"));
    std::os::unix::fs::symlink(dir.path(), &link).unwrap();
    assert!(!open(&link).names().await.unwrap().is_disjoint(&names));
    assert!(copy.names().await.unwrap().is_disjoint(&names));
}

#[tokio::test]
async fn source_offers_the_recorded_cluster_and_marks_nothing() {
    let (dir, store) = empty();
    let [own, _replaced, _foreign] = [
        upload(&store, 2).await,
        upload(&store, 1).await,
        upload(&store, 3).await,
    ];
    let source: RestoreSource = dir
        .path()
        .join("default")
        .to_str()
        .unwrap()
        .parse()
        .unwrap();
    let name = "staging".parse().unwrap();
    assert!(source.open(&name, None, store.keys()).await.is_err());
    let ids = [1, 2].map(|cluster| [origin(cluster).cluster_id]);
    let record = serde_json::json!({
        "version": ClusterRecord::VERSION, "token": 0, "cluster_id": ids[1][0], "generations": ids, "members": [],
    });
    store
        .write_record(1, record.to_string().into())
        .await
        .unwrap();
    fs::write(
        path(dir.path(), &own, Kind::Snapshot(Format::Plain)),
        "dato",
    )
    .unwrap();
    let error = source
        .open(&name, None, store.keys())
        .await
        .unwrap()
        .data
        .try_next()
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains(&own.id) && !path(dir.path(), &own, Kind::CorruptMark).exists()
    );
}

#[tokio::test]
async fn spool_without_room_passes_on_data_and_errors() {
    let (dir, data) = (
        tempfile::tempdir().unwrap(),
        Bytes::from(b"0123456".repeat(PART_BYTES / 3)),
    );
    let read = |last| {
        spool(
            stream::iter([Ok(data.clone()), last]).boxed(),
            &dir.path().join("missing"),
        )
        .try_collect::<Vec<_>>()
    };
    assert!(read(Ok(Bytes::new())).await.unwrap().concat() == data);
    assert_eq!(
        read(Err(io::Error::other("cut")))
            .await
            .unwrap_err()
            .to_string(),
        "cut"
    );
}

#[test]
fn urls_are_validated_without_being_quoted() {
    for text in [
        "/a b@c",
        "file:///a",
        "s3://b",
        "s3://b/p/q/?endpoint=http://[::1]:1&region=r",
        "gs://b/",
        "az://c?account=a",
    ] {
        assert_eq!(StoreUrl::parse(text).unwrap().to_string(), text);
    }
    for text in [
        "",
        "a/b",
        "file://a",
        "s3://",
        "s3://h:1/b",
        "s3://b/../c",
        "gs://b?region=r",
        "s3://b?endpoint=h:1",
    ] {
        assert!(StoreUrl::parse(text).is_err(), "{text}");
    }
    for text in [
        "s3://id:a/SECRET@b",
        "az://c?sig=SECRET",
        "s3://b?endpoint=http://id:SECRET%40h",
    ] {
        assert!(!StoreUrl::parse(text).unwrap_err().contains("SECRET"));
    }
}

#[test]
fn operations_can_run_in_a_spawned_task() {
    let (_dir, store) = empty();
    let all = async move {
        store.check().await?;
        store.write_record(1, Bytes::new()).await?;
        store.verify(&upload(&store, 1).await).await?;
        store.expire(origin(1).cluster_id, WEEK).await
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert_eq!(runtime.block_on(runtime.spawn(all)).unwrap(), Ok(()));
}

fn open(root: &Path) -> BackupStore {
    BackupStore::open(
        &StoreUrl::parse(root.to_str().unwrap()).unwrap(),
        &"default".parse().unwrap(),
    )
}

fn empty() -> (tempfile::TempDir, BackupStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (dir, store)
}

fn path(root: &Path, backup: &Backup, kind: Kind) -> PathBuf {
    root.join("default/backups").join(backup.key().name(kind))
}

fn origin(cluster: u8) -> BackupOrigin {
    BackupOrigin {
        cluster_id: [cluster; 16].into(),
        node: "n1".to_owned(),
        unix_ms: 1_700_000_000_000,
        index: Some(42),
        data_version: Some("9".to_owned()),
        is_requested: false,
        is_final: false,
        branch: None,
        log_end: None,
    }
}

async fn upload(store: &BackupStore, cluster: u8) -> Backup {
    store
        .upload(
            origin(cluster),
            Encoding::Plain,
            stream::iter([Ok("data".into())]).boxed(),
        )
        .await
        .unwrap()
}

fn described(number: u64, cluster: u8, unix_ms: u64) -> Backup {
    let origin = BackupOrigin {
        unix_ms,
        ..origin(cluster)
    };
    Backup {
        id: number.to_string(),
        number,
        origin,
        encoding: Encoding::Plain,
        stored_bytes: 1,
        bytes: 1,
        sha256: "00".to_owned(),
        is_corrupt: false,
    }
}

fn kept(backups: &[Backup], retention: Duration) -> Vec<Backup> {
    let expired = retention::expired(backups, origin(1).cluster_id, retention);
    backups
        .iter()
        .filter(|it| !expired.contains(it))
        .cloned()
        .collect()
}
