//! Interactive behaviour of the CLI, tested on a pseudo terminal.

use super::command_line::Shell;
use serde_json::json;
use std::io::Write;
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::program::command;
use tiebeam_tests::{ProgramOutput, TestNode, client_program, need, options_allowing_sleep, run};

/// Script that runs a program on a pseudo terminal of a given width and prints its raw output. At a
/// `[y/N]` prompt, it runs the call in `MEANWHILE` and then answers yes. It sends Ctrl-C when the
/// string in `INTERRUPT_AT` appears.
const PTY_SCRIPT: &str = r#"
import fcntl, os, pty, struct, subprocess, sys, termios
columns, arguments = int(sys.argv[1]), sys.argv[2:]
own, its = pty.openpty()
fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
child = os.fork()
if child == 0:
    os.login_tty(its)
    os.execv(arguments[0], arguments)
os.close(its)
while True:
    try:
        block = os.read(own, 65536)
    except OSError:
        break
    if not block:
        break
    sys.stdout.buffer.write(block)
    if os.environ.get("INTERRUPT_AT", "\n\n").encode() in block:
        os.write(own, b"\x03")
    if block.endswith(b"[y/N] "):
        call = [arguments[0], *os.environ["MEANWHILE"].split()]
        subprocess.run(call, check=True, stdout=subprocess.DEVNULL)
        os.write(own, b"y\n")
_, status = os.waitpid(child, 0)
sys.stdout.flush()
sys.exit(os.waitstatus_to_exitcode(status))
"#;

/// A minimal terminal emulator that supports only the escape sequences that the CLI uses.
#[derive(Default)]
struct Terminal {
    /// The final screen contents.
    lines: Vec<String>,
    /// The contents of each line that was erased for redrawing.
    drawn: Vec<String>,
    column: usize,
}

impl Terminal {
    fn render(bytes: &str) -> Terminal {
        let mut terminal = Terminal { lines: vec![String::new()], ..Terminal::default() };
        let mut rest = bytes.chars().peekable();
        while let Some(sign) = rest.next() {
            match sign {
                '\x1b' => {
                    assert_eq!(rest.next(), Some('['), "a sequence that this terminal knows");
                    let mut sequence = String::new();
                    for sign in rest.by_ref() {
                        sequence.push(sign);
                        if sign.is_ascii_alphabetic() {
                            break;
                        }
                    }
                    terminal.apply_escape(&sequence);
                }
                '\r' => terminal.column = 0,
                '\n' => {
                    terminal.lines.push(String::new());
                    terminal.column = 0;
                }
                sign => terminal.put(sign),
            }
        }
        terminal
    }

    fn apply_escape(&mut self, sequence: &str) {
        match sequence {
            "2K" => {
                let line = self.lines.last_mut().expect("there is always a line");
                self.drawn.push(std::mem::take(line));
            }
            colour if colour.ends_with('m') => {}
            other => panic!("the terminal is told {other:?}"),
        }
    }

    fn put(&mut self, sign: char) {
        let line = self.lines.last_mut().expect("there is always a line");
        let mut signs: Vec<char> = line.chars().collect();
        signs.resize(signs.len().max(self.column + 1), ' ');
        signs[self.column] = sign;
        *line = signs.into_iter().collect();
        self.column += 1;
    }
}

fn on_terminal(node: &TestNode, columns: usize, term: &str, arguments: &[&str]) -> ProgramOutput {
    let mut python = command("python3", &["-c", PTY_SCRIPT, &columns.to_string()]);
    python.env_clear().env("TERM", term).arg(client_program()).args(arguments);
    run(Shell::new(node).prepare(&mut python), "")
}

/// The lines that a successful call leaves on a wide terminal.
#[track_caller]
pub fn screen(node: &TestNode, arguments: &[&str]) -> Vec<String> {
    Terminal::render(&on_terminal(node, 120, "xterm", arguments).ok()).lines
}

/// Starts a sleep job and waits until it reports progress.
fn start_sleep(node: &TestNode) -> String {
    let started =
        Shell::new(node).run(&["start", "command_run", "argv:", "[/bin/sleep, '10']"], "");
    let id = started.ok().trim().to_owned();
    eventually("it says what it is at", || {
        let info = node.call(&node.admin(), "job_info", json!([id])).expect("it is known");
        info["progress"].is_object().then_some(())
    });
    id
}

#[test]
fn follow_shows_a_progress_bar_and_erases_it_at_the_end() {
    if !need("a terminal", &["python3", "-c", "import os, pty; os.login_tty"]) {
        return;
    }
    let node = TestNode::start(options_allowing_sleep());
    for (columns, fits) in [(80, true), (40, false)] {
        let id = start_sleep(&node);
        let ended = on_terminal(&node, columns, "xterm", &["follow", &id]);
        assert_eq!(ended.code, 0, "{ended:?}");
        let rendered = Terminal::render(&ended.out);
        // Skip bars from a poll between the end of the command and the end of the job.
        let runs = |line: &&String| line.contains(&id) && !line.contains("1 done");
        let bars: Vec<&String> = rendered.drawn.iter().filter(runs).collect();
        assert!(!bars.is_empty(), "{:?}", rendered.drawn);
        let text = format!("{id} command_run · executed · node 11");
        for bar in &bars {
            assert!(bar.chars().count() <= columns, "{bar:?} wraps");
            assert!(bar.contains("0%"), "{bar:?}");
            assert_eq!(bar.contains('…'), !bar.contains(&text), "{bar:?} is cut and says so");
        }
        assert_eq!(bars.iter().any(|bar| bar.contains(&text)), fits, "{bars:?}");
        let nothing = |line: &&String| !line.is_empty() && !line.contains(&id);
        assert_eq!(
            rendered.drawn.iter().find(nothing),
            None,
            "a bar before there is anything to show"
        );
        let messages: Vec<&str> = rendered.lines.iter().filter_map(|line| line.get(20..)).collect();
        assert_eq!(
            messages,
            [
                "submitted",
                "scheduled",
                "executed",
                "run-n11 on node 11 started",
                "run-n11 on node 11 ended: ok",
                "finished: ok",
            ],
            "{:?}",
            rendered.lines
        );
        assert_eq!(rendered.lines[6], "n11: ok", "the output follows, and no bar is left");
        assert_eq!(rendered.lines.last().map(String::as_str), Some(""));
    }
}

#[test]
fn a_terminal_without_a_cursor_gets_lines_only() {
    if !need("a terminal", &["python3", "-c", "import os, pty; os.login_tty"]) {
        return;
    }
    let node = TestNode::start(options_allowing_sleep());
    let id = start_sleep(&node);
    let ended = on_terminal(&node, 80, "dumb", &["follow", &id]);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(!ended.out.contains('\x1b'), "{:?}", ended.out);
    assert!(ended.out.contains("finished: ok"), "{:?}", ended.out);
}

#[test]
fn ctrl_c_while_waiting_reports_that_the_job_continues() {
    if !need("a terminal", &["python3", "-c", "import os, pty; os.login_tty"]) {
        return;
    }
    let node = TestNode::start(options_allowing_sleep());
    let mut python = command("python3", &["-c", PTY_SCRIPT, "80"]);
    python.env_clear().env("TERM", "xterm").env("INTERRUPT_AT", "executed").arg(client_program());
    python.args(["exec", "command_run", "argv:", "[/bin/sleep, '600']"]);
    let ended = run(Shell::new(&node).prepare(&mut python), "");
    assert_eq!(ended.code, 130, "{ended:?}");
    let hint = ended.out.split("job ").last().and_then(|rest| rest.split_once(" goes on: "));
    let (id, ways) = hint.unwrap_or_else(|| panic!("{ended:?}"));
    assert!(ways.contains(&format!("`tiebeam cancel {id}` stops it")), "{ended:?}");
    let info = node.call(&node.admin(), "job_info", json!([id])).expect("it is known");
    assert_eq!(info["ended"], false, "{info}");
    let status = node.call(&node.admin(), "job_cancel", json!([id])).expect("a word");
    assert_eq!(status, "stopping");
}

#[test]
fn ctrl_c_during_output_does_not_report_a_running_job() {
    if !need("a terminal", &["python3", "-c", "import os, pty; os.login_tty"]) {
        return;
    }
    let node = TestNode::start(options_allowing_sleep());
    let pipe = node.folder.join("pipe");
    let path = pipe.to_str().expect("a path in UTF-8");
    run(&mut command("mkfifo", &["-m", "666", path]), "").ok();
    let writer = std::thread::spawn({
        let pipe = pipe.clone();
        move || {
            // `open` blocks until the command opens the FIFO. Then the progress bar has time to
            // appear.
            let mut pipe = std::fs::File::options().write(true).open(pipe).expect("a reader");
            std::thread::sleep(Duration::from_secs(3));
            pipe.write_all("a line of the output\n".repeat(2_500).as_bytes()).expect("a reader");
        }
    });
    let mut python = command("python3", &["-c", PTY_SCRIPT, "80"]);
    python.env_clear().env("TERM", "xterm").env("INTERRUPT_AT", "a line of").arg(client_program());
    python.args(["exec", "command_run", "argv:", &format!("[/bin/cat, {path}]")]);
    let ended = run(Shell::new(&node).prepare(&mut python), "");
    writer.join().expect("it was read");
    assert!(ended.out.contains("a line of the output"), "{ended:?}");
    assert!(!ended.out.contains("goes on"), "it has ended");
}

#[test]
fn rollback_aborts_if_the_config_changed_after_the_preview() {
    if !need("a terminal", &["python3", "-c", "import os, pty; os.login_tty"]) {
        return;
    }
    let node = TestNode::start(options_allowing_sleep());
    Shell::new(&node).run(&["config", "set", "app/colour", "green"], "").ok();
    let blue = json!({"colour": "blue"});
    for (meanwhile, code, left) in
        [("config set app/colour blue", 1, blue), ("config get app", 0, json!({}))]
    {
        let mut python = command("python3", &["-c", PTY_SCRIPT, "80"]);
        python.env_clear().env("TERM", "dumb").env("MEANWHILE", meanwhile).arg(client_program());
        python.args(["config", "rollback", "1"]);
        let ended = run(Shell::new(&node).prepare(&mut python), "");
        assert_eq!(ended.code, code, "{ended:?}");
        assert_eq!(ended.out.contains("nothing was done"), code == 1, "{ended:?}");
        assert_eq!(node.output("config_get", json!({"path": "app"})), left);
    }
}
