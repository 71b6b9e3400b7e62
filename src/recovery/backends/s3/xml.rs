//! A minimal XML tree for S3 responses: elements and their text.
//!
//! `quick-xml`'s serde support is not used, because it turns a carriage return in a key into a line
//! feed, which names another object, and rejects a whole response in which an element is repeated.

use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;

/// Maximum nesting depth. No real response is deeper.
const DEPTH_MAX: usize = 16;

/// An element, without attributes or namespace prefix.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct XmlElement {
    name: String,
    text: String,
    children: Vec<XmlElement>,
}

impl XmlElement {
    /// Returns the root element, or `None` for invalid XML.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut reader = Reader::from_str(text);
        let mut open = vec![Self::default()];
        loop {
            let event = reader.read_event().ok()?;
            let depth = open.len();
            let parent = open.last_mut()?;
            match event {
                Event::Start(start) if depth <= DEPTH_MAX => {
                    open.push(Self::with_name(start.local_name().as_ref()));
                }
                Event::Start(_) => return None,
                Event::Empty(start) => {
                    parent.children.push(Self::with_name(start.local_name().as_ref()));
                }
                Event::End(_) => {
                    let done = open.pop()?;
                    open.last_mut()?.children.push(done);
                }
                Event::Text(text) => parent.text.push_str(&text),
                Event::CData(text) => parent.text.push_str(&text),
                Event::GeneralRef(name) => match name.resolve_char_ref().ok()? {
                    Some(character) => parent.text.push(character),
                    None => parent.text.push_str(resolve_predefined_entity(&name)?),
                },
                Event::Eof => break,
                Event::Comment(_) | Event::Decl(_) | Event::PI(_) | Event::DocType(_) => {}
            }
        }
        let root = open.pop()?;
        if !open.is_empty() {
            return None;
        }
        root.children.into_iter().next()
    }

    fn with_name(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The text of the first child of this name, without the spaces around it.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.raw_value(name).map(str::trim)
    }

    /// Like [`Self::value`], but without trimming. Use it for keys, which may begin or end with a
    /// space.
    pub(super) fn raw_value(&self, name: &str) -> Option<&str> {
        let child = self.children.iter().find(|child| child.name == name);
        child.map(|child| child.text.as_str())
    }

    /// All children of this name.
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a XmlElement> {
        self.children.iter().filter(move |child| child.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_xml_is_parsed_and_invalid_xml_is_rejected() {
        let text = "<?xml version=\"1.0\"?>\n<Error xmlns=\"x\"><Code>A</Code>\
                    <Message>a &lt;b&#62; &amp;c</Message><Empty/></Error>";
        let error = XmlElement::parse(text).unwrap();
        assert_eq!(error.name(), "Error");
        assert_eq!(error.value("Code"), Some("A"));
        assert_eq!(error.value("Message"), Some("a <b> &c"));
        assert_eq!(error.value("Empty"), Some(""));
        assert_eq!(error.value("Other"), None);
        for text in ["", "no", "<a>", "<a></b>", "<a>&nobody;</a>", "{\"a\":1}"] {
            assert_eq!(XmlElement::parse(text), None, "{text}");
        }
        assert_eq!(XmlElement::parse(&"<a>".repeat(100_000)), None);
    }

    #[test]
    fn a_key_is_read_exactly_and_the_first_of_two_counts() {
        let object = XmlElement::parse("<Contents><Key> a\rb </Key><Key>c</Key></Contents>");
        assert_eq!(object.unwrap().raw_value("Key"), Some(" a\rb "));
    }
}
