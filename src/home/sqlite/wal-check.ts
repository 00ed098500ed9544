/**
 * Detects damage in a write-ahead log (WAL) before SQLite opens it.
 *
 * SQLite reads a WAL up to the first frame with a wrong checksum, and discards the rest as a torn write. That is
 * correct for the last transaction, which no fsync has confirmed. But damage in the middle would silently discard all
 * later frames, including acknowledged commits.
 *
 * With synchronous=FULL, only the last transaction can be torn. So if frames of more than one commit follow the first
 * bad frame, the WAL is damaged and not merely torn. Other programs may write to the file without fsync, so later
 * commits count only if one of their pages contains Headrace's signature.
 *
 * Format: https://www.sqlite.org/fileformat2.html#the_write_ahead_log
 */
import { closeSync, fstatSync, openSync, readSync } from 'node:fs'

export interface WalReport {
  /** The number of consecutive valid frames at the start of the WAL. */
  readonly goodFrames: number
  /** The index of the first invalid frame, or -1 for an invalid header. Null if no damage affects a commit. */
  readonly badFrame: number | null
  /** The number of commits that the current WAL contains from its first invalid frame onwards. */
  readonly commitsAfter: number
}

/**
 * Returns true if the WAL is damaged, so that SQLite would discard acknowledged commits. An invalid frame in the last
 * commit does not count, because it may be only a torn write. A torn write never affects earlier commits, or the header
 * of a WAL that has commits.
 */
export function isDamaged(report: WalReport | null): report is WalReport & { readonly badFrame: number } {
  if (report === null || report.badFrame === null) return false
  return report.commitsAfter > (report.badFrame < 0 ? 0 : 1)
}

export const headerBytes = 32
export const frameHeaderBytes = 24
/** SQLite's default page size for a new file. */
const pageBytesDefault = 4096

/** Returns null if the WAL is missing or empty. A commit after an invalid frame counts only if it contains `signature`. */
export function examineWal(path: string, signature = ''): WalReport | null {
  const first = readWal(path, signature)
  if (!isDamaged(first)) return first
  // Read the WAL again, because a running node may have appended frames during the first read, which looks like damage. Real
  // damage is at the same frame both times.
  const second = readWal(path, signature)
  return second === null || second.badFrame === first.badFrame ? second : { ...second, badFrame: null, commitsAfter: 0 }
}

function readWal(path: string, signature: string): WalReport | null {
  let file: number
  try {
    file = openSync(path, 'r')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return null
    throw error
  }
  try {
    const size = fstatSync(file).size
    const header = Buffer.alloc(headerBytes)
    if (size < headerBytes || readSync(file, header, 0, headerBytes, 0) < headerBytes) return null
    return examine(file, header, size, signature)
  } finally {
    closeSync(file)
  }
}

function examine(file: number, header: Buffer, size: number, signature: string): WalReport | null {
  const magic = header.readUInt32BE(0)
  const bigEndian = (magic & 1) === 1
  const pageBytes = header.readUInt32BE(8)
  const frameBytes = frameHeaderBytes + pageBytes
  let sums = checksum(header.subarray(0, 24), 0, 0, bigEndian)
  const isHeaderValid =
    (magic & 0xfffffffe) >>> 0 === 0x377f0682 && sums[0] === header.readUInt32BE(24) && sums[1] === header.readUInt32BE(28)
  if (!isHeaderValid) return examineWithoutHeader(file, header, size, signature)

  const frame = Buffer.alloc(frameBytes)
  let goodFrames = 0
  let badFrame: number | null = null
  let commitsAfter = 0
  // The commit that contains the first invalid frame always counts. A later commit counts only if Headrace wrote it.
  let hasSignature = true
  for (let index = 0; headerBytes + (index + 1) * frameBytes <= size; index++) {
    readSync(file, frame, 0, frameBytes, headerBytes + index * frameBytes)
    const ours = frame.compare(header, 16, 24, 8, 16) === 0
    if (badFrame === null) {
      const next = ours
        ? checksum(frame.subarray(frameHeaderBytes), ...checksum(frame.subarray(0, 8), ...sums, bigEndian), bigEndian)
        : null
      if (next !== null && next[0] === frame.readUInt32BE(16) && next[1] === frame.readUInt32BE(20)) {
        sums = next
        goodFrames += 1
        continue
      }
      badFrame = index
    }
    // Skip frames that are left over from before the WAL was restarted. These frames have different salts.
    if (!ours) continue
    hasSignature ||= frame.includes(signature)
    if (!isCommit(frame)) continue
    if (hasSignature) commitsAfter += 1
    hasSignature = false
  }
  return { goodFrames, badFrame: commitsAfter === 0 ? null : badFrame, commitsAfter }
}

/**
 * Checks a WAL whose header is invalid. SQLite would ignore such a WAL, with all of its commits.
 *
 * The invalid header is harmless if the first write to the WAL was torn. In that case the frames do not match the
 * header. If the frames do match, by their salts or by a checksum that continues the header's checksum, the header was
 * once valid and has been damaged. An all-zero header that is followed by frames is also damage, because with
 * synchronous=FULL the header reaches the disk first.
 */
function examineWithoutHeader(file: number, header: Buffer, size: number, signature: string): WalReport | null {
  const declaredPageBytes = header.readUInt32BE(8)
  const pageBytes =
    declaredPageBytes >= 512 && declaredPageBytes <= 65_536 && (declaredPageBytes & (declaredPageBytes - 1)) === 0
      ? declaredPageBytes
      : pageBytesDefault
  const frame = Buffer.alloc(frameHeaderBytes + pageBytes)
  if (readSync(file, frame, 0, frame.length, headerBytes) < frame.length) return null
  const salts = Buffer.from(frame.subarray(8, 16))
  const checksumContinues = [true, false].some((bigEndian) => {
    const start = checksum(frame.subarray(0, 8), header.readUInt32BE(24), header.readUInt32BE(28), bigEndian)
    const sums = checksum(frame.subarray(frameHeaderBytes), ...start, bigEndian)
    return sums[0] === frame.readUInt32BE(16) && sums[1] === frame.readUInt32BE(20)
  })
  const erased = header.every((byte) => byte === 0)
  if (!checksumContinues && !erased && header.compare(salts, 0, salts.length, 16, 24) !== 0) return null
  let commitsAfter = 0
  let hasSignature = false
  for (let offset = headerBytes; offset + frame.length <= size; offset += frame.length) {
    readSync(file, frame, 0, frame.length, offset)
    if (frame.compare(salts, 0, salts.length, 8, 16) !== 0) break
    hasSignature ||= frame.includes(signature)
    if (!isCommit(frame)) continue
    if (hasSignature) commitsAfter += 1
    hasSignature = false
  }
  return commitsAfter === 0 ? null : { goodFrames: 0, badFrame: -1, commitsAfter }
}

/** Only the last frame of a commit contains the size of the database. In all other frames, that field is zero. */
function isCommit(frame: Buffer): boolean {
  return frame.readUInt32BE(4) !== 0
}

function checksum(bytes: Buffer, first: number, second: number, bigEndian: boolean): [number, number] {
  let s0 = first
  let s1 = second
  for (let at = 0; at < bytes.length; at += 8) {
    s0 = (s0 + (bigEndian ? bytes.readUInt32BE(at) : bytes.readUInt32LE(at)) + s1) >>> 0
    s1 = (s1 + (bigEndian ? bytes.readUInt32BE(at + 4) : bytes.readUInt32LE(at + 4)) + s0) >>> 0
  }
  return [s0, s1]
}
