//! Texts that the build script compresses with gzip and that are embedded in the program, to keep
//! it small.

pub(crate) struct PackedText(pub(crate) &'static [u8]);

impl PackedText {
    pub(crate) fn unpack(&self) -> String {
        std::io::read_to_string(flate2::bufread::GzDecoder::new(self.0))
            .expect("tests unpack each of these texts")
    }
}

/// Embeds a file that the build script has compressed. The arguments are concatenated to form its
/// path below `src`.
macro_rules! include_packed {
    ($($part:literal),+) => {
        $crate::common::util::packed::PackedText(include_bytes!(concat!(env!("OUT_DIR"), "/src/", $($part),+)))
    };
}
pub(crate) use include_packed;
