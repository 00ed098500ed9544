import { randomBytes } from 'node:crypto'
import { openSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { newFolder } from './files-harness.ts'
import { newPiece, PieceFile, pieceBytes } from './piece-file.ts'

describe.each([
  { memory: 'that may pass the cache', newBuffer: newPiece },
  { memory: 'for which the system refuses that', newBuffer: () => Buffer.alloc(pieceBytes + 1).subarray(1) },
])('beside an app, with memory $memory', ({ newBuffer }) => {
  test.for([0, 1, 512, pieceBytes / 4, pieceBytes / 4 + 1, pieceBytes - 512, pieceBytes])(
    '%i bytes are written and read whole',
    (length) => {
      const [path, given, [out, back]] = [join(newFolder(), 'file'), randomBytes(length), [newBuffer(), newBuffer()]]
      const writer = new PieceFile(openSync(path, 'wx'), 'write', true)
      writer.write(out.subarray(0, given.copy(out)), 0)
      writer.close()
      expect(readFileSync(path).equals(given)).toBe(true)
      const reader = new PieceFile(openSync(path, 'r'), 'read', true)
      onTestFinished(() => reader.close())
      expect(back.subarray(0, reader.read(back, 0)).equals(given)).toBe(true)
      expect(reader.read(back, length)).toBe(0)
    },
  )
})
