import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { decompress } from './compression.ts'

const bytesMax = 4 * 1024 ** 2
const text = Array.from({ length: 400 }, (_, index) => `a command with the number ${index % 7},`).join('')

// The compressors of RocketMQ 5.5.1 (`CompressorFactory`) produced these bodies from `text`.
describe.each([
  [
    'zlib',
    'eF7tz7ENg0AQALBVbgCKAIF9noAExYOEQKyfCXJ1CteuXOJz1Fr2OZ7tWuNal9jvOi1nvJry09rEusT6xN6JDYmNiTk4ODg4ODg4ODg4ODg4ODg4ODg4ODg4ODg4ODg4ODg4ODg4ODg4ODg4OPzX4QsDPESv',
  ],
  [
    'LZ4',
    'BCJNGGBwc3MAAAD/DWEgY29tbWFuZCB3aXRoIHRoZSBudW1iZXIgMCwcAAcfMRwACB8yHAAIHzMcAAgfNBwACB81HAAIHzYcAAgPxAD////////////////////////////////////////////////////////0UGVyIDAsAAAAAA==',
  ],
  [
    'ZSTD',
    'KLUv/QBYVAcAxlozFZA3GQPQpRD4yv0Yd3c7JSUdYWfGmDYAKQApAFPucspdTrnLKXc55S6n3OWUu5xyl1PucspdTrnLiZBRYAAoDBDDcEiMQ2LgYAggCkVBEDAKAeWUu5xyl1PucspdTrnLKXc55S6n3OWUu5xyl1PucspdTrnLKXc55S4DdznlLqfc5ZS7nHKXU+5yyl1OucspdznlLqfc5ZS7nHKXU+5yyl1OuQOE3OWUu5xyl1PucspdTrnLKXc55S6n3OWUu5xyl1PucspdTrnLKXc5JYGPqBHg7/8Z4c8BEfz/CX9JJpnktE08UFUBAQAA',
  ],
])('a body that the Java producer compressed with %s', (format, base64) => {
  const body = Buffer.from(base64, 'base64')

  test('is decompressed', () => {
    expect(`${decompress(body).body}`).toBe(text)
  })

  test('is undecodable if its end is missing, and the reason names the format', () => {
    for (let length = 4; length < body.length; length++) expect(decompress(body.subarray(0, length)).undecodable).toContain(format)
  })

  test('does not affect the next body if it is damaged', () =>
    fc.assert(
      fc.asyncProperty(fc.nat(body.length - 1), fc.nat(255), (at, byte) => {
        decompress(Buffer.from(body).fill(byte, at, at + 1))
        expect(`${decompress(body).body}`).toBe(text)
      }),
    ))
})

const hex = (digits: string): Buffer => Buffer.from(digits, 'hex')

function littleEndian(value: number, bytes: number): string {
  const buffer = Buffer.alloc(bytes)
  buffer.writeUIntLE(value, 0, bytes)
  return buffer.toString('hex')
}

const lz4Frame = (block: string): Buffer => hex(`04224d18607073${littleEndian(block.length / 2, 4)}${block}00000000`)

/** Each function returns a frame whose content is the letter "a", repeated `count` times. */
const repeated = {
  LZ4: (count: number) => lz4Frame(`1f610100${'ff'.repeat((count - 20) / 255)}${littleEndian((count - 20) % 255, 1)}00`),
  ZSTD: (count: number) => hex(`28b52ffd0058${'02001061'.repeat(count / 2 ** 17)}${littleEndian((count % 2 ** 17) * 8 + 3, 3)}61`),
}

test.each(Object.entries(repeated))('decompresses at most 4 MiB of %s', (_, frameOf) => {
  expect(decompress(frameOf(bytesMax)).body?.equals(Buffer.alloc(bytesMax, 'a'))).toBe(true)
  for (const count of [bytesMax + 1, 20 * bytesMax]) expect(decompress(frameOf(count)).undecodable).toContain(`${bytesMax} bytes`)
})

test('reads LZ4 blocks that are stored without compression', () => {
  expect(decompress(hex('04224d18607073010000807b010000807d00000000'))).toEqual({ body: Buffer.from('{}') })
})

test.each(['0000', '0200'])('refuses the LZ4 distance %s, which points outside of the content', (distance) => {
  expect(decompress(lz4Frame(`1061${distance}00`)).undecodable).toContain('LZ4')
})

test('returns a body that is already decompressed', () => {
  expect(decompress(Buffer.from('{}'))).toEqual({ body: Buffer.from('{}') })
})
