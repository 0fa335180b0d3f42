//! Simulates power loss with ext4 on a loop device, whose image is copied at a random moment.
//!
//! The daemon is suspended with SIGSTOP and the image is copied without a sync. Only data that
//! reached the block layer survives, which is the mildest form of a power cut. The copy is mounted,
//! which replays the journal, and verified with `tiebeamd check`. The daemon then starts on it and
//! must have everything acknowledged before the copy. Needs root, `mkfs.ext4` and loop devices, and
//! reports if they are missing.

use super::daemon::CrashTestNode;
use super::ledger::{CallStats, Ledger};
use super::rounds::{
    self, CrashFixture, Rounds, print_findings, start_until_serving, verification,
};
use super::{DurationSamples, Failure, Options, SplitMixRng, block_on};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Bytes of the image, most of them holes: room for a log between two snapshots, and a history.
const IMAGE_BYTES: u64 = 1 << 30;
/// Time in which answers that were sent before the stop arrive.
const ARRIVAL: Duration = Duration::from_millis(30);

/// Results of the power loss rounds.
#[derive(Clone, Debug, Default)]
pub struct PowerLossReport {
    /// Why nothing was run, if nothing was.
    pub not_run: Option<String>,
    /// The seed.
    pub seed: u64,
    /// Rounds that were made.
    pub rounds: u32,
    /// Counts.
    pub tally: CallStats,
    /// Rounds that lost an unsynced control file. This shows that the simulation does lose data.
    pub control_lost: u32,
    /// From start to the first answer.
    pub start: DurationSamples,
    /// The whole time.
    pub took: Duration,
    /// Everything that is wrong; empty if nothing is.
    pub findings: Vec<String>,
}

impl PowerLossReport {
    /// Prints the table and the findings.
    pub fn print(&self) {
        if let Some(reason) = &self.not_run {
            println!("power: not run: {reason}");
            return;
        }
        let rounds = self.rounds;
        let took = self.took.as_secs_f64();
        let each = took / f64::from(rounds.max(1));
        println!(
            "{rounds} rounds of lost power, seed {}, {took:.1} s ({each:.2} s a round)",
            self.seed
        );
        println!("acknowledged | sent again | of these had run | jobs | findings");
        let CallStats { acknowledged, sent_again, had_run, jobs, .. } = &self.tally;
        let found = self.findings.len();
        println!("{acknowledged} | {sent_again} | {had_run} | {jobs} | {found}");
        println!("a file that was not synced was lost in {} rounds", self.control_lost);
        println!("start to first answer: {}", self.start);
        print_findings(&self.findings);
    }
}

/// Runs the power loss rounds and prints the report.
///
/// # Errors
/// The rounds cannot be run. Violations are returned in the report.
pub fn power_rounds(options: &Options) -> Result<PowerLossReport, Failure> {
    let report = match missing_prerequisite() {
        Some(reason) => PowerLossReport { not_run: Some(reason), ..PowerLossReport::default() },
        None => block_on(power(options))?,
    };
    report.print();
    Ok(report)
}

/// Returns the prerequisite that this machine lacks, if any.
pub fn missing_prerequisite() -> Option<String> {
    let output = Command::new("id").arg("-u").output().ok()?;
    if output.stdout.trim_ascii() != b"0" {
        return Some("only root mounts".to_owned());
    }
    for (program, argument) in [("mkfs.ext4", "-V"), ("losetup", "-V"), ("mount", "-V")] {
        if run(program, &[argument]).is_err() {
            return Some(format!("there is no {program}"));
        }
    }
    let free = run("losetup", &["-f"]);
    free.err().map(|error| format!("there is no loop device: {error}"))
}

fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let output = Command::new(program).args(arguments).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let words = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(format!("{program} {arguments:?}: {words}").into())
}

/// A mounted image; unmounted and detached when dropped.
struct Mount {
    device: String,
    at: PathBuf,
    mounted: bool,
}

impl Mount {
    fn new(image: &Path, at: &Path) -> Result<Mount, Failure> {
        fs::create_dir_all(at)?;
        let device = run("losetup", &["-f", "--show", &image.to_string_lossy()])?;
        let mut mount = Mount { device, at: at.to_owned(), mounted: false };
        run("mount", &["-t", "ext4", &mount.device, &at.to_string_lossy()])?;
        mount.mounted = true;
        Ok(mount)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.mounted {
            let at = self.at.to_string_lossy().into_owned();
            // Fall back to a lazy unmount, which frees the device once it is unused.
            if run("umount", &[&at]).is_err() {
                let _ = run("umount", &["-l", &at]);
            }
        }
        let _ = run("losetup", &["-d", &self.device]);
    }
}

/// State of a power loss run. On drop, the daemon must stop before the unmount, and the unmount
/// must precede removal of the image's directory.
struct PowerLossRun {
    mount: Option<Mount>,
    ground: CrashFixture,
    image: PathBuf,
    loud: bool,
    report: PowerLossReport,
}

impl Drop for PowerLossRun {
    fn drop(&mut self) {
        // Kill all processes first, so that none keeps the mount busy.
        let _ = self.ground.subject.kill_all();
        self.mount = None;
    }
}

async fn power(options: &Options) -> Result<PowerLossReport, Failure> {
    let begun = Instant::now();
    let mut subject = CrashTestNode::new("power", options)?;
    let image = subject.node.folder.join("image-0");
    fs::File::create(&image)?.set_len(IMAGE_BYTES)?;
    run("mkfs.ext4", &["-q", "-F", &image.to_string_lossy()])?;
    let at = subject.node.folder.join("disk");
    let mount = Mount::new(&image, &at)?;
    subject.node.set_data(at.join("node"));
    let report = PowerLossReport { seed: options.seed, ..PowerLossReport::default() };
    let ground =
        CrashFixture { subject, ledger: Ledger::default(), dice: SplitMixRng::new(options.seed) };
    let mut cuts = PowerLossRun { mount: Some(mount), ground, image, loud: options.loud, report };
    let CrashFixture { subject, ledger, .. } = &mut cuts.ground;
    subject.node.init_data();
    start_until_serving(subject).await?;
    *ledger = Ledger::open(&subject.rpc()?, PathBuf::new()).await?;
    cuts.report.rounds = rounds::run(&mut cuts, options).await?;
    let CrashFixture { subject, ledger, .. } = &mut cuts.ground;
    cuts.report.compared_at_end(ledger, subject).await?;
    cuts.report.took = begun.elapsed();
    Ok(std::mem::take(&mut cuts.report))
}

impl PowerLossReport {
    async fn compared_at_end(
        &mut self,
        ledger: &mut Ledger,
        subject: &CrashTestNode,
    ) -> Result<(), Failure> {
        if ledger.findings.is_empty() {
            ledger.compare_all(&subject.rpc()?).await?;
        }
        self.tally = ledger.tally.clone();
        self.findings = std::mem::take(&mut ledger.findings);
        Ok(())
    }
}

impl Rounds for PowerLossRun {
    fn fixture(&mut self) -> &mut CrashFixture {
        &mut self.ground
    }

    async fn round(&mut self, round: u32) -> Result<(), Failure> {
        let load = self.ground.load(&format!("p{round}"), None)?;
        tokio::time::sleep(self.ground.dice.millis(50, 1_500)).await;
        let control = self.ground.subject.node.folder.join("disk").join(format!("control-{round}"));
        fs::write(&control, "not synced")?;
        self.ground.subject.signal_daemon("STOP");
        tokio::time::sleep(ARRIVAL).await;
        let copy = self.ground.subject.node.folder.join(format!("image-{}", round + 1));
        copy_image(&self.image, &copy)?;
        self.ground.subject.kill_all()?;
        let mut calls = load.end().await?;
        calls.push(verification(round));
        self.change_disk(copy)?;
        let contents = fs::read(&control).unwrap_or_default();
        self.report.control_lost += u32::from(contents != b"not synced");
        let (sound, text) = self.ground.subject.check()?;
        if !sound {
            self.ground.ledger.findings.push(format!("tiebeamd check after the cut: {text}"));
        }
        let after = start_until_serving(&mut self.ground.subject).await?;
        self.report.start.add(after);
        self.ground.ledger.verify_round(&self.ground.subject.rpc()?, calls).await?;
        if self.loud {
            println!("round {round}: {:?}", self.ground.ledger.tally);
        }
        Ok(())
    }
}

impl PowerLossRun {
    /// Mounts the copy in place of the current image.
    fn change_disk(&mut self, copy: PathBuf) -> Result<(), Failure> {
        let at = self.ground.subject.node.folder.join("disk");
        self.mount = None;
        fs::remove_file(&self.image)?;
        self.mount = Some(Mount::new(&copy, &at)?);
        self.image = copy;
        Ok(())
    }
}

/// Copies the image with its holes.
fn copy_image(from: &Path, to: &Path) -> Result<(), Failure> {
    let from = from.to_string_lossy();
    let to = to.to_string_lossy();
    run("cp", &["--sparse=always", "--reflink=auto", &from, &to]).map(drop)
}
