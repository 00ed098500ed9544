/**
 * Decodes one LZ4 frame, as specified by `lz4_Frame_format.md` and `lz4_Block_format.md` of the LZ4 project. Time and
 * memory are bounded by the size of the input and the limit on the output, whatever the frame declares.
 *
 * The optional checksums are skipped. RocketMQ's producer writes no checksum of the content.
 */

const frameFlags = { dictionary: 0x01, contentSize: 0x08, blockChecksum: 0x10 }
/** This bit of a block's size marks a block that is stored without compression. */
const uncompressedBit = 2 ** 31
const matchBytesMin = 4

/** Throws a `RangeError` if the frame is damaged, or if its content is larger than `bytesMax`. */
export function decodeLz4(frame: Buffer, bytesMax: number): Buffer {
  // One byte of LZ4 expands to at most 255 bytes.
  const output = Buffer.alloc(Math.min(bytesMax, frame.length * 255))
  const flags = frame.readUInt8(4)
  let read = 7 + (flags & frameFlags.contentSize ? 8 : 0) + (flags & frameFlags.dictionary ? 4 : 0)
  let written = 0
  for (let header = frame.readUInt32LE(read); header !== 0; header = frame.readUInt32LE(read)) {
    const block = frame.subarray(read + 4, read + 4 + (header % uncompressedBit))
    if (header < uncompressedBit) written = decodeBlock(block, output, written)
    else {
      output.set(block, written)
      written += block.length
    }
    read += 4 + block.length + (flags & frameFlags.blockChecksum ? 4 : 0)
  }
  // Copy the content, so that the message does not keep the larger buffer alive.
  return Buffer.from(output.subarray(0, written))
}

/** Writes the content of a block to `output` at `start`, and returns the offset after that content. */
function decodeBlock(block: Buffer, output: Buffer, start: number): number {
  let [read, written] = [0, start]
  const readLength = (nibble: number): number => {
    let length = nibble
    for (let more = nibble === 15 ? 255 : 0; more === 255; length += more) more = block.readUInt8(read++)
    return length
  }
  for (;;) {
    const token = block.readUInt8(read++)
    const literals = readLength(token >> 4)
    output.set(block.subarray(read, read + literals), written)
    read += literals
    written += literals
    if (read === block.length) return written
    const distance = block.readUInt16LE(read)
    read += 2
    const end = written + readLength(token & 15) + matchBytesMin
    if (distance === 0 || distance > written || end > output.length) throw new RangeError('An LZ4 match is outside of the output')
    // A match may overlap the bytes that it produces, so copy one byte at a time.
    for (; written < end; written++) output[written] = output[written - distance] as number
  }
}
