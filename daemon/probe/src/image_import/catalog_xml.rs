//! Reads a catalog's XML as a stream: only one child of the root is in memory at a time.

use encoding_rs_io::DecodeReaderBytes;
use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use tiebeam_devices::firmware::dell_catalog::XmlElement;
use tiebeam_devices::firmware::image_store_protocol::FILE_BYTES_MAX;

/// Maximum nesting depth of XML elements. The components in Dell's catalog are nested six deep.
const DEPTH_MAX: usize = 32;
/// Maximum size of one child of the root element. The largest in Dell's catalog is less than a
/// tenth of this limit.
const CHILD_BYTES_MAX: u64 = 8 << 20;

/// Opens a file as UTF-8 text. It may be compressed, and may be UTF-16 with a byte order mark.
fn open_as_text(path: &Path) -> std::io::Result<impl BufRead> {
    let bytes = super::unpack_archive::decompress(BufReader::new(std::fs::File::open(path)?))?;
    Ok(BufReader::new(DecodeReaderBytes::new(bytes.take(FILE_BYTES_MAX))))
}

fn element_from_start_tag(start: &BytesStart<'_>) -> XmlElement {
    let attributes = start.attributes().flatten().filter_map(|attribute| {
        let value = attribute.normalized_value(XmlVersion::Implicit1_0).ok()?;
        Some((attribute.key.local_name().as_ref().to_owned(), value.into_owned()))
    });
    let name = start.local_name().as_ref().to_owned();
    XmlElement { name, attributes: attributes.collect(), ..XmlElement::default() }
}

/// Calls `each` with every child of the root, and returns the root without its children.
///
/// # Errors
/// The file is not a complete XML document, or its root is not named `root_name`.
pub fn for_each_root_child(
    path: &Path,
    root_name: &str,
    mut each: impl FnMut(XmlElement),
) -> Result<XmlElement, String> {
    let file = open_as_text(path).map_err(|error| error.to_string())?;
    let mut reader = Reader::from_reader(file.take(CHILD_BYTES_MAX));
    reader.config_mut().expand_empty_elements = true;
    let mut open_elements: Vec<XmlElement> = Vec::new();
    let mut buffer = Vec::new();
    loop {
        buffer.clear();
        if open_elements.len() <= 1 {
            reader.get_mut().set_limit(CHILD_BYTES_MAX);
        }
        let event = reader.read_event_into(&mut buffer);
        if reader.get_ref().limit() == 0 {
            return Err("one component of the catalog has more than 8 MiB".to_owned());
        }
        let text = match event
            .map_err(|error| format!("it is not a complete, valid XML file: {error}"))?
        {
            Event::Start(start) if open_elements.len() < DEPTH_MAX => {
                open_elements.push(element_from_start_tag(&start));
                if open_elements[0].name != root_name {
                    return Err(format!("it is no catalog: its root is not {root_name}"));
                }
                continue;
            }
            Event::Start(_) => return Err("the catalog is nested too deep".to_owned()),
            Event::End(_) => {
                let closed = open_elements.pop().unwrap_or_default();
                match &mut open_elements[..] {
                    [] => return Ok(closed),
                    [_root] => each(closed),
                    [.., parent] => parent.children.push(closed),
                }
                continue;
            }
            Event::Text(text) => text.xml10_content(),
            Event::CData(text) => text.xml10_content(),
            Event::Eof => return Err("it is not a complete XML file: it ends too early".to_owned()),
            _ => continue,
        };
        if let [_root, .., innermost] = &mut open_elements[..] {
            innermost.text.push_str(&text);
        }
    }
}
