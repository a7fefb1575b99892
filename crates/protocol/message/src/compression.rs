//! Compression of message bodies.
//!
//! Java's producers compress bodies of 4 KiB and more. They mark such messages with a bit in sysFlag, and brokers store the
//! compressed body unchanged.

use std::io::{self, Read, Write};

use bytes::Bytes;
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::record::sys_flag;

/// A decompressed body may have at most this many bytes. By default brokers accept bodies of up to 4 MiB, and compressed text of
/// that size expands to about 40 MiB.
const DECOMPRESSED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Reasons for which a body cannot be decompressed.
#[derive(Debug, thiserror::Error)]
pub enum CompressionError {
    #[error("the compression algorithm {0:#x} is unknown")]
    Unknown(i32),
    #[error("the decompressed body exceeds {0} bytes")]
    TooLong(usize),
    #[error("the compressed body is corrupt: {0}")]
    Corrupt(#[from] io::Error),
}

/// Compresses a body with zlib like the Java client, as every consumer supports that. Returns `None` if the result is
/// not smaller.
pub fn compress(body: &[u8]) -> Option<Bytes> {
    /// The zlib level of the Java client.
    const ZLIB_LEVEL: u32 = 5;
    let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::new(ZLIB_LEVEL));
    // The writes go to memory and cannot fail.
    encoder.write_all(body).ok()?;
    let compressed = encoder.finish().ok()?;
    (compressed.len() < body.len()).then(|| compressed.into())
}

/// Compresses a body with gzip, which is the only algorithm of the gRPC protocol.
pub fn gzip(body: &[u8]) -> io::Result<Bytes> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(body)?;
    Ok(encoder.finish()?.into())
}

/// Returns the original body. `flags` is the message's sysFlag field, see [`sys_flag`].
pub fn decompress(flags: i32, body: &[u8]) -> Result<Bytes, CompressionError> {
    decompress_within(flags, body, DECOMPRESSED_BYTES_MAX)
}

/// Like [`decompress`], with another limit.
pub fn decompress_within(flags: i32, body: &[u8], bytes_max: usize) -> Result<Bytes, CompressionError> {
    let content = match flags & sys_flag::COMPRESSION_MASK {
        0 | sys_flag::COMPRESSION_ZLIB => read_up_to_limit(flate2::read::ZlibDecoder::new(body), bytes_max)?,
        sys_flag::COMPRESSION_LZ4 => read_up_to_limit(lz4_flex::frame::FrameDecoder::new(body), bytes_max)?,
        sys_flag::COMPRESSION_ZSTD => decompress_zstd(body, bytes_max)?,
        unknown => return Err(CompressionError::Unknown(unknown)),
    };
    if content.len() > bytes_max { Err(CompressionError::TooLong(bytes_max)) } else { Ok(content.into()) }
}

/// Reads at most one byte more than `bytes_max`, so that the caller can detect an oversized body.
fn read_up_to_limit(decoder: impl Read, bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    let mut content = Vec::new();
    decoder.take(bytes_max as u64 + 1).read_to_end(&mut content)?;
    Ok(content)
}

/// Decompresses a Zstandard frame, and stops when the content exceeds `bytes_max`. The library's streaming reader
/// is not used, because it would first allocate the whole window, whose size the frame itself declares.
fn decompress_zstd(mut body: &[u8], bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    /// Each step decodes at least this many bytes, unless the frame ends.
    const DECODED_STEP_BYTES_MIN: usize = 1024 * 1024;
    let mut decoder = FrameDecoder::new();
    decoder.init(&mut body).map_err(io::Error::other)?;
    // The size is 0 if the frame does not declare it.
    if decoder.content_size() > bytes_max as u64 {
        return Err(CompressionError::TooLong(bytes_max));
    }
    for _ in 0..=bytes_max / DECODED_STEP_BYTES_MIN {
        let step = BlockDecodingStrategy::UptoBytes(DECODED_STEP_BYTES_MIN);
        if decoder.decode_blocks(&mut body, step).map_err(io::Error::other)? {
            return Ok(decoder.collect().unwrap_or_default());
        }
    }
    Err(CompressionError::TooLong(bytes_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compress_with_zlib(body: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(body).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn body_is_restored_by_each_algorithm() {
        let body = b"to be or not to be ".repeat(300);
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(&body).unwrap();
        let lz4 = lz4.finish().unwrap();
        let zstd =
            ruzstd::encoding::compress_to_vec(body.as_slice(), ruzstd::encoding::CompressionLevel::Fastest);
        for (flag, compressed) in [
            (0x000, compress_with_zlib(&body)),
            (0x300, compress_with_zlib(&body)),
            (0x100, lz4),
            (0x200, zstd),
        ] {
            assert!(compressed.len() < body.len());
            assert_eq!(decompress(flag | sys_flag::COMPRESSED, &compressed).unwrap(), body, "{flag:#x}");
            assert!(decompress(flag, &compressed[..compressed.len() / 2]).is_err(), "{flag:#x}");
            assert!(decompress(flag, b"what is this").is_err(), "{flag:#x}");
        }
        assert!(matches!(decompress(0x400, b""), Err(CompressionError::Unknown(0x400))));
    }

    #[test]
    fn body_is_compressed_if_it_shrinks() {
        let text = b"to be or not to be ".repeat(300);
        let compressed = compress(&text).unwrap();
        assert_eq!(decompress(sys_flag::COMPRESSED, &compressed).unwrap(), text);
        assert_eq!(compress(b"short"), None);
    }

    #[test]
    fn body_over_the_limit_is_refused() {
        let bomb = compress_with_zlib(&vec![0; DECOMPRESSED_BYTES_MAX + 1]);
        assert!(bomb.len() < 1024 * 1024);
        assert!(matches!(decompress(sys_flag::COMPRESSED, &bomb), Err(CompressionError::TooLong(_))));
    }

    /// Returns the start of a Zstandard frame with a window of 2 MiB. `0xC0` in `descriptor` means that the content's
    /// size follows in eight bytes.
    fn zstd_header(descriptor: u8) -> Vec<u8> {
        vec![0x28, 0xB5, 0x2F, 0xFD, descriptor, 0x58]
    }

    /// Returns a block header with the last-block flag, the type and the size.
    fn block_header(is_last: bool, kind: u32, size: usize) -> Vec<u8> {
        let header = u32::from(is_last) | (kind << 1) | ((size as u32) << 3);
        header.to_le_bytes()[..3].to_vec()
    }

    #[test]
    fn zstd_frame_over_the_limit_is_refused() {
        const REPEATED_BYTE_BLOCK_TYPE: u32 = 1;
        const BLOCK_BYTES: usize = 128 * 1024;
        const BLOCK_COUNT: usize = DECOMPRESSED_BYTES_MAX / BLOCK_BYTES + 1;
        let mut frame = zstd_header(0);
        for block in 1..=BLOCK_COUNT {
            frame.extend(block_header(block == BLOCK_COUNT, REPEATED_BYTE_BLOCK_TYPE, BLOCK_BYTES));
            frame.push(b'x');
        }
        let oversized_header = [zstd_header(0xC0), (1u64 << 40).to_le_bytes().to_vec()].concat();
        for bomb in [frame, oversized_header] {
            let refused = decompress(sys_flag::COMPRESSION_ZSTD, &bomb);
            assert!(matches!(refused, Err(CompressionError::TooLong(_))), "{refused:?}");
        }
    }

    #[test]
    fn zstd_block_has_at_most_128_kib() {
        const COMPRESSED_BLOCK_TYPE: u32 = 2;
        // Builds a frame with one compressed block. Each Zstandard sequence in it expands to 65,540 bytes: the literal `x`, and a
        // match of 65,539 bytes (match length code 52) that repeats it.
        let frame = |sequences: u8| {
            let literals = [(sequences << 3) | 1, b'x'];
            let codes = [sequences, 0x54, 1, 0, 52];
            let lengths = vec![0; 2 * usize::from(sequences)];
            let block = [&literals[..], &codes[..], &lengths[..], &[1][..]].concat();
            [zstd_header(0), block_header(true, COMPRESSED_BLOCK_TYPE, block.len()), block].concat()
        };
        assert_eq!(decompress(sys_flag::COMPRESSION_ZSTD, &frame(1)).unwrap(), vec![b'x'; 65_540]);
        // Three sequences expand to more than the 128 KiB allowed per block. Without that limit, a block of 128 KiB with
        // thousands of such sequences would expand to gigabytes.
        let refused = decompress(sys_flag::COMPRESSION_ZSTD, &frame(3));
        assert!(matches!(refused, Err(CompressionError::Corrupt(_))), "{:?}", refused.map(|body| body.len()));
    }
}
