import { randomBytes } from 'node:crypto'
import fs, { openSync, readFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { newFolder } from '../../../../test/support/home/sqlite/homes.ts'
import { newChunk, DirectIoFile, chunkBytes } from './direct-io-file.ts'

test('a write fails when the file system stops accepting bytes', () => {
  const writer = new DirectIoFile(openSync(join(newFolder(), 'file'), 'wx'), 'write', false)
  onTestFinished(() => writer.close())
  const write = vi.spyOn(fs, 'writeSync').mockReturnValueOnce(4).mockReturnValueOnce(0)
  syncBuiltinESMExports()
  try {
    expect(() => writer.write(randomBytes(10), 0)).toThrow(/4 of 10 bytes/)
  } finally {
    write.mockRestore()
    syncBuiltinESMExports()
  }
})

describe.each([
  { memory: 'that may pass the cache', newBuffer: newChunk },
  { memory: 'for which the system refuses that', newBuffer: () => Buffer.alloc(chunkBytes + 1).subarray(1) },
])('while the app is running, with a buffer $memory', ({ newBuffer }) => {
  test.for([0, 1, 512, chunkBytes / 4, chunkBytes / 4 + 1, chunkBytes - 512, chunkBytes])(
    '%i bytes are written and read back completely',
    (length) => {
      const [path, original, [out, back]] = [join(newFolder(), 'file'), randomBytes(length), [newBuffer(), newBuffer()]]
      const writer = new DirectIoFile(openSync(path, 'wx'), 'write', true)
      writer.write(out.subarray(0, original.copy(out)), 0)
      writer.close()
      expect(readFileSync(path).equals(original)).toBe(true)
      const reader = new DirectIoFile(openSync(path, 'r'), 'read', true)
      onTestFinished(() => reader.close())
      expect(back.subarray(0, reader.read(back, 0)).equals(original)).toBe(true)
      expect(reader.read(back, length)).toBe(0)
    },
  )
})
