//! Checks of the repository itself: the style of the code, and the documents against the code.

mod docs;
mod job_reference;
mod released;
mod settings_reference;
mod tidy;
mod version;
