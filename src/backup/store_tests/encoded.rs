//! Tests compressed and encrypted backups. The golden snapshots come from the `zstd` and `age` commands.

use super::*;

#[tokio::test]
async fn golden_store_is_read_and_its_descriptions_reproduced() {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/state/backup-store-2");
    let (_file, store) = with_key(
        open(&root),
        &fs::read_to_string(root.join("key.txt")).unwrap(),
    );
    let record = store.head().await.unwrap().latest.unwrap();
    let backups: [Backup; 2] = store.list().await.unwrap().try_into().unwrap();
    assert_eq!(
        (record.version, &record.encoding),
        (ClusterRecord::VERSION, &backups[1].encoding)
    );
    assert_eq!(
        store.read_record().await,
        Ok(Some((1, format_record(record))))
    );
    for backup in backups {
        assert_eq!(
            backup.to_manifest(),
            fs::read(path(&root, &backup, Kind::Manifest)).unwrap()
        );
        store.verify(&backup).await.unwrap();
    }
}

#[tokio::test]
async fn any_damage_is_corruption_and_a_missing_key_is_not() {
    let (dir, keyless) = empty();
    let (_file, store) = with_key(keyless.clone(), &keys::generate());
    let (_other, wrong_key) = with_key(keyless.clone(), &keys::generate());
    let id = store.keys().ids().await.unwrap().remove(0);
    for position in [0, 1, 2] {
        let backup = upload_zeros(&store, Encoding::Encrypted(id.clone())).await;
        for reader in [&keyless, &wrong_key] {
            assert!(reader.verify(&backup).await.unwrap_err().0.contains(&id));
        }
        assert_eq!(intact(&store.list().await.unwrap()).len(), 1);
        let object = path(dir.path(), &backup, backup.snapshot_kind());
        let mut bytes = fs::read(&object).unwrap();
        let last = bytes.len() - 1;
        bytes[last * position / 2] ^= 1;
        fs::write(object, bytes).unwrap();
        store.verify(&backup).await.unwrap_err();
        assert!(intact(&store.list().await.unwrap()).is_empty());
    }
}

#[tokio::test]
async fn decompression_stops_at_the_size_in_the_manifest() {
    let (_dir, store) = empty();
    let backup = Backup {
        bytes: 10,
        ..upload_zeros(&store, Encoding::Compressed).await
    };
    let first = store.download(&backup).await.unwrap().try_next().await;
    assert!(first.unwrap_err().0.contains("its size differs"));
}

#[tokio::test]
async fn interrupted_stream_is_neither_a_backup_nor_corruption() {
    let (_dir, store) = empty();
    for chunks in [
        vec![],
        vec![Ok("data".into()), Err(io::Error::other("cut"))],
    ] {
        store
            .upload(
                origin(1),
                Encoding::Compressed,
                stream::iter(chunks).boxed(),
            )
            .await
            .unwrap_err();
    }
    let magic = stream::iter([Ok(Bytes::from_static(b"\x28\xb5\x2f\xfd"))]).boxed();
    let first = codec::decode(transfer::whole(magic, 20), Vec::new())
        .try_next()
        .await;
    assert!(matches!(first, Err(Failure::Other(_))), "{first:?}");
}

fn with_key(store: BackupStore, text: &str) -> (tempfile::NamedTempFile, BackupStore) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let store = store.with_keys(KeyFile::of_agent(Some(file.path().to_owned())));
    (file, store)
}

async fn upload_zeros(store: &BackupStore, encoding: Encoding) -> Backup {
    let data = stream::iter([Ok(vec![0; PART_BYTES].into())]).boxed();
    let backup = store.upload(origin(1), encoding, data).await.unwrap();
    store.verify(&backup).await.unwrap();
    backup
}
