//! Passes what a program prints on to the job while the program runs.

use crate::subprocess::{GAP, TAIL_BYTES};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tiebeam_devices::probe_protocol::DeviceCredential;
use tokio::sync::Notify;

/// A longer line is passed on before its end, so that it cannot fill the memory.
const LINE_BYTES_MAX: usize = 4096;

/// One stream of a program. Its beginning is printed line by line, and its end is kept for later.
pub struct LiveOutput {
    print: Box<dyn Fn(&str) + Send + Sync>,
    head_bytes: usize,
    state: Mutex<Stream>,
    /// Is notified once the beginning has been printed.
    pub full: Notify,
}

#[derive(Default)]
struct Stream {
    /// What has arrived, and is no whole line yet or may be the start of the secret.
    pending: Vec<u8>,
    greeting: &'static str,
    is_before_greeting: bool,
    credential: Option<DeviceCredential>,
    printed_bytes: usize,
    is_line_open: bool,
    tail: String,
    has_gap: bool,
}

impl LiveOutput {
    /// Prints the first `head_bytes` as they arrive.
    pub fn new(head_bytes: usize, print: impl Fn(&str) + Send + Sync + 'static) -> LiveOutput {
        LiveOutput {
            print: Box::new(print),
            head_bytes,
            state: Mutex::default(),
            full: Notify::new(),
        }
    }

    fn stream(&self) -> MutexGuard<'_, Stream> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn mask(&self, credential: &DeviceCredential) {
        self.stream().credential = Some(credential.clone());
    }

    /// Drops everything up to the end of `greeting`.
    pub fn skip_until(&self, greeting: &'static str) {
        let mut stream = self.stream();
        (stream.greeting, stream.is_before_greeting) = (greeting, true);
    }

    /// Gives up waiting for the greeting, and so keeps what has arrived.
    pub fn stop_skipping(&self) {
        self.stream().is_before_greeting = false;
    }

    pub fn push(&self, bytes: &[u8]) {
        let mut stream = self.stream();
        stream.pending.extend(bytes);
        if stream.has_passed_greeting() {
            let end = stream.end_of_lines();
            self.pass_on(&mut stream, end);
        }
    }

    /// Prints what is held back. A program that was stopped may have printed half of the secret,
    /// so that half is dropped unless the output `is_complete`.
    pub fn flush(&self, is_complete: bool) {
        let mut stream = self.stream();
        if stream.is_before_greeting {
            return;
        }
        let all = stream.pending.len();
        let end = if is_complete { all } else { stream.before_secret(all) };
        self.pass_on(&mut stream, end);
        if std::mem::take(&mut stream.has_gap) {
            let gap = if stream.is_line_open { GAP } else { GAP.trim_start() };
            self.print(&mut stream, gap);
        }
        let tail = std::mem::take(&mut stream.tail);
        self.print(&mut stream, &tail);
        if stream.is_line_open {
            self.print(&mut stream, "\n");
        }
    }

    fn print(&self, stream: &mut Stream, text: &str) {
        if !text.is_empty() {
            (self.print)(text);
            stream.printed_bytes += text.len();
            stream.is_line_open = !text.ends_with('\n');
        }
    }

    fn pass_on(&self, stream: &mut Stream, end: usize) {
        let mut text = String::from_utf8_lossy(&stream.pending[..end]).into_owned();
        stream.pending.drain(..end);
        if let Some(credential) = &stream.credential {
            text = credential.mask_secret(&text);
        }
        // A site that merges the streams on the device gets both greetings on one of them.
        let text = match stream.printed_bytes {
            0 => text.strip_prefix(stream.greeting).unwrap_or(&text),
            _ => &text,
        };
        let room = self.head_bytes.saturating_sub(stream.printed_bytes);
        let (head, tail) = text.split_at(text.ceil_char_boundary(room));
        self.print(stream, head);
        if !tail.is_empty() {
            self.full.notify_one();
        }
        stream.tail.push_str(tail);
        if stream.tail.len() > TAIL_BYTES {
            stream.tail.drain(..stream.tail.ceil_char_boundary(stream.tail.len() - TAIL_BYTES));
            stream.has_gap = true;
        }
    }
}

impl Stream {
    fn has_passed_greeting(&mut self) -> bool {
        if self.is_before_greeting {
            let greeting = self.greeting.as_bytes();
            let at = self.pending.windows(greeting.len()).position(|bytes| bytes == greeting);
            let excess = self.pending.len().saturating_sub(TAIL_BYTES);
            self.pending.drain(..at.map_or(excess, |at| at + greeting.len()));
            self.is_before_greeting = at.is_none();
        }
        !self.is_before_greeting
    }

    /// How many of the pending bytes can be passed on.
    fn end_of_lines(&self) -> usize {
        let line_start = |end: usize| {
            self.pending[..end].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1)
        };
        let all = self.pending.len();
        let mut end = line_start(all);
        if all - end > LINE_BYTES_MAX {
            // The last character may be incomplete. No character begins with a continuation byte.
            end = (all - 4..all).rfind(|at| self.pending[*at] & 0xc0 != 0x80).unwrap_or(all);
        }
        self.before_secret(end)
    }

    /// Moves `end` back until it does not cut through the secret, or through what may become it.
    fn before_secret(&self, mut end: usize) -> usize {
        let forms = Vec::from_iter(self.credential.iter().flat_map(DeviceCredential::secret_forms));
        let cut_start = |end: usize, form: &String| {
            let agrees =
                |at: &usize| self.pending[*at..].iter().zip(form.bytes()).all(|(a, b)| *a == b);
            ((end + 1).saturating_sub(form.len())..end).find(agrees)
        };
        while let Some(start) = forms.iter().find_map(|form| cut_start(end, form)) {
            end = start;
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn recorded(head_bytes: usize) -> (LiveOutput, impl Fn() -> String) {
        let printed = Arc::new(Mutex::new(String::new()));
        let sink = printed.clone();
        let live = LiveOutput::new(head_bytes, move |text| sink.lock().unwrap().push_str(text));
        (live, move || printed.lock().unwrap().clone())
    }

    fn credential(secret: &str) -> DeviceCredential {
        serde_json::from_value(serde_json::json!({"user": "u", "secret": secret})).unwrap()
    }

    #[test]
    fn a_secret_is_masked_wherever_the_pieces_end() {
        let long = "ü".repeat(LINE_BYTES_MAX / 2 - 2);
        for secret in ["s3cret", "two\nlines", "quo\"te", "abab"] {
            let quoted = serde_json::json!(secret);
            let text = format!("{secret}\n{long}{secret}{quoted} ab\n{secret}");
            for size in 1..40 {
                let (live, printed) = recorded(usize::MAX);
                live.mask(&credential(secret));
                text.as_bytes().chunks(size).for_each(|piece| live.push(piece));
                live.flush(true);
                assert_eq!(
                    printed(),
                    format!("[secret]\n{long}[secret]\"[secret]\" ab\n[secret]\n")
                );
            }
        }
    }

    #[test]
    fn a_stopped_program_leaves_no_half_of_its_secret() {
        for (is_complete, expected) in [(false, "one\nkey \n"), (true, "one\nkey s3c\n")] {
            let (live, printed) = recorded(100);
            live.mask(&credential("s3cret"));
            live.push(b"one\nkey s3c");
            assert_eq!(printed(), "one\n");
            live.flush(is_complete);
            assert_eq!(printed(), expected);
        }
    }

    #[test]
    fn only_what_follows_the_greeting_is_printed() {
        for (text, expected) in
            [("banner\nhi\nown\n", "own\n"), ("hi\nhi\nown\nhi\n", "own\nhi\n"), ("denied\n", "")]
        {
            let (live, printed) = recorded(100);
            live.skip_until("hi\n");
            text.as_bytes().chunks(1).for_each(|piece| live.push(piece));
            live.flush(true);
            assert_eq!(printed(), expected);
        }
    }

    #[test]
    fn a_long_output_keeps_both_ends() {
        let (live, printed) = recorded(6);
        live.push(b"first\n");
        (0..TAIL_BYTES).for_each(|_| live.push(b"more\n"));
        live.push(b"last\n");
        assert_eq!(printed(), "first\n");
        live.flush(false);
        assert!(printed().starts_with(&format!("first{GAP}")) && printed().ends_with("\nlast\n"));
        assert_eq!(printed().len(), "first".len() + GAP.len() + TAIL_BYTES);
    }
}
