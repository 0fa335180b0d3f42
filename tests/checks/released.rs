//! Pins the files that represent released versions: `tests/released` and `tests/fixtures`.
//!
//! They prove that old programs work and old data opens. An edit would make a breaking change
//! pass, so each file's SHA-256 is listed here. Add new files, and never change a hash.

use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tiebeam_proto::canonical::hex;

const FOLDERS: [&str; 2] = ["fixtures", "released"];

/// Each file's path below `tests`, followed by its SHA-256.
const PINNED: &str = "
    fixtures/6808c253/answers.json
        00360dda064f33051dc98c7fa5f7d9848b5945c3ee279319fbba566f593e03bc
    fixtures/6808c253/facts.json
        433f98bd4ae39d64c11b8aa4b4999c4daaa2b90fc3c58c00a2d321b51725add6
    fixtures/6808c253/n11.tar.zst
        4d9be5b50a7c26abf2bf362ca66f5751873a82ab47c7904d97e31d0f27ad46d8
    fixtures/6808c253/render.tar.zst
        2b20a9fbec67bdcbe7ab2016208b7c8e9fa2a0da1ac32383b6e18e5c33050fa3
    fixtures/6808c253/states.json
        ca3bbe0ff1cbd97abafbae0a1286a003195488e1af513848051baf040cf72c77
    fixtures/9cf14916/answers.json
        c7dd53ad46a52aa942b1238984255e3972ed318df7a87bd2614e815cbf359bf0
    fixtures/9cf14916/n11.tar.zst
        81c0276ac2c74753c33e41f225a097f19952d15308679d1ef0316f0024b8fe05
    fixtures/9cf14916/states.json
        ae841162987732a56ece596afc8c0f8ca4590551ca6b445f8adc6153b713170f
    fixtures/9cf14916/tokens.json
        570621c21dec25a70baf88fe9cc20cf656b151fc4bc11aa190dccd44571760c4
    fixtures/c3dd9765/answers.json
        209efc51d13428112a1010c8751bf896c0280d3f8cc15c88c9b91205d5fbbba8
    fixtures/c3dd9765/facts.json
        75ba10f25a1e56c1e181fbefaac3f2ddc1e20329f0befdd682edeadc519b72f9
    fixtures/c3dd9765/n11.tar.zst
        887ebe1a899bfc7a5b74a418992dc1871fbc2884dabbebf26052e796242fc55a
    fixtures/c3dd9765/states.json
        b07f5099ba2b4dc73dd35562cf9541a0520c67767b0103e0139ccfd2e289e6e8
    fixtures/c5c898c/answers.json
        7390a215623ebfe9d8c7afccdcf08f2d132a92c9b8cac9b5996d747be580e9c4
    fixtures/c5c898c/bmc.json
        198ea9f33e152faa19822b31269efb7633f301d4a7764f35e64dd3e219e8d5a7
    fixtures/c5c898c/n11.tar.zst
        e2bdc18b207c87498433a81db283b2fd794939c3d572f4e07c5a147f15898e76
    fixtures/c5c898c/states.json
        745722b51a31e1c70a38292f0edc2c4221f351ecbbaf8ab9cec4aa71c2832c56
    fixtures/dd872d7/answers.json
        ac1c6950e900af072139e6e0aa65c4c9c2955e134bd79e407bfd720ff855b6f8
    fixtures/dd872d7/checkpoint.json
        eb058a906fa820296bdbcf7b1e47ee26d259766ff4bf22dddb6c0fca121569ba
    fixtures/dd872d7/n11.tar.zst
        845e35ebc0ba87748153d83e702062815471cea737743c4cea4483d04bc2ee73
    fixtures/dd872d7/states.json
        d3985e7415a49dbd629b27f50edb435f551b2cb7b9c81bf4ce79e8a26e9c4e79
    fixtures/dd872d7/tokens.json
        ac97fdd6f18cd559be5227da09eb0dd212fc81bbe468295d1144ac6cb88db381
    fixtures/e5d9fc90/answers.json
        d9205480cfccbbf516b539ff84b82f9236aa5056b1f4d45e64f54f34a5f1baf9
    fixtures/e5d9fc90/facts.json
        fe08f453a28e5611c0d2250b2e8a13e9720de516e7ffafa81900f16213c6545c
    fixtures/e5d9fc90/n11.tar.zst
        be3c031affaa5bb79205bce9e04da183b739f1ddaa7a5d456766272021faeeb5
    fixtures/e5d9fc90/render.tar.zst
        26227f9694c1dea7d07bcdfdd9174dac6ee7c9e50d9fe108248568471b02f11c
    fixtures/e5d9fc90/states.json
        c2b2b1bab0aeeb1e682d7e551e9aa7d3952817fdc186003b7b327538745d3e7a
    fixtures/f9a292d6/answers.json
        c8d6aa4262ed0d6f2d8fbda4ff4a626551289bfdc8b94d2e97b98e26e9786c3e
    fixtures/f9a292d6/facts.json
        9c2746250c456b3092d0e311d95d2919bf05f2dd24d1ee9d04726a0697c435d7
    fixtures/f9a292d6/n11.tar.zst
        d6b4fedb2fd7a969255a3b75cd97af0ec06bf6cb226db9746f4ebea62dc7bf6d
    fixtures/f9a292d6/render.tar.zst
        844d31aa4c1981ba2d290a1af229eac9f3d7c2f78698b3b12c95d0309af07a4e
    fixtures/f9a292d6/states.json
        5ebbf791d629d04f3d6766c75e7598b6ffaca233be3ca7f2915b0343711e87eb
    fixtures/power/n11.tar.zst
        d6b78ab2bed5b81a1e710a68f51352051acad1de18a59e1637369a75493219f6
    fixtures/v1/n11.tar.zst
        1fa1804d6ca01360abe7b78c72982f1a1cea1240bbb48e703b7f1438b0aa2d3f
    fixtures/v1/n12.tar.zst
        8b8f122c648433748b8e5a3473e3cf56d236b8655152e223110841f9f6469a41
    fixtures/v1/states.json
        017ad919ee2354c47cbbaa487c10d63f48728ff8c1833e86ef4c9329ce2e5e2a
    released/e5d9fc90/commands.txt
        b92d3e6a753f45445be64976d8e7c498e93806863e8a97ccb6720e702a3d843e
    released/e5d9fc90/jobs.txt
        1d443153a0a42b544ecbbe76d3957fe543e6f33c77a7a8020a8a7db530572150
    released/e5d9fc90/methods.txt
        a040fb52605afb301c471a4f3cdd683d3211cefe44bcc29c0bb4e2e907ca9ed0
    released/e5d9fc90/metrics.txt
        65d059834070ef31c61653697b4993f318c2d43f830b483aa9e63f68dc0fe4e3
    released/e5d9fc90/outputs.txt
        d4f236e61c9aa8b1efe53bd22a4bb1b9df03fada166d097cf29ac3d0d5602ac3
    released/e5d9fc90/python.txt
        8eb535c3ab138f9158acb9ca1e95e9d2fac7481d3ecab102dd11f7fda02d6af5
    released/e5d9fc90/routes.txt
        8983a4b7a2c4e34e047a4a61a43c50f8cad7aa218b848ab0f2d09013473b63a3
    released/e5d9fc90/settings.txt
        4ac392f55953599411c9662385da2c676421850075edba041a6c2f01a2f0de13
";

const RESTORE_HINT: &str = "\
    It stands for data or code that users of a released version still have. \
                   Restore the file, and make the product accept it.";

fn sha256(bytes: &[u8]) -> String {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("a suite of TLS 1.3");
    hex(suite.common.hash_provider.hash(bytes).as_ref())
}

fn hash_files(root: &Path, path: &str, hashes: &mut BTreeMap<String, String>) {
    let location = root.join(path);
    if !location.is_dir() {
        let bytes = fs::read(location).unwrap_or_else(|error| panic!("tests/{path}: {error}"));
        hashes.insert(path.to_owned(), sha256(&bytes));
        return;
    }
    for entry in fs::read_dir(location).expect("a folder") {
        let name = entry.expect("an entry").file_name();
        hash_files(root, &format!("{path}/{}", name.display()), hashes);
    }
}

#[test]
fn files_of_released_versions_are_unchanged() {
    let mut hashes = BTreeMap::new();
    for folder in FOLDERS {
        hash_files(Path::new(env!("CARGO_MANIFEST_DIR")), folder, &mut hashes);
    }
    let mut problems = Vec::new();
    let mut words = PINNED.split_whitespace();
    while let Some(path) = words.next() {
        let pinned = words.next().expect("a hash follows each path");
        match hashes.remove(path) {
            Some(hash) if hash == pinned => {}
            Some(_) => problems.push(format!("tests/{path} was edited. {RESTORE_HINT}")),
            None => problems.push(format!("tests/{path} is missing. {RESTORE_HINT}")),
        }
    }
    for (path, hash) in hashes {
        problems.push(format!("tests/{path} is not pinned. Add to PINNED: {path} {hash}"));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
