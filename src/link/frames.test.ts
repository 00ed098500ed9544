import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { FrameReader, FrameWriter } from './frames.ts'

const part = fc.oneof(fc.nat({ max: 2 ** 32 - 1 }), fc.string({ unit: 'grapheme', maxLength: 40 }))

function encode(messages: readonly (readonly (number | string)[])[]): Buffer {
  const writer = new FrameWriter()
  for (const message of messages) {
    writer.begin(message.length)
    for (const each of message) {
      if (typeof each === 'number') writer.number(each)
      else writer.text(each)
    }
  }
  return writer.take()
}

describe('frames', () => {
  test('are decoded to the messages that were written, wherever the stream is cut into chunks', async () => {
    await fc.assert(
      fc.property(fc.array(fc.array(part), { minLength: 1 }), fc.array(fc.nat({ max: 200 })), (messages, cuts) => {
        const reader = new FrameReader()
        const read: (number | string)[][] = []
        let rest = encode(messages)
        for (const cut of [...cuts, rest.length]) {
          for (const frame of reader.read(Buffer.from(rest.subarray(0, cut)))) {
            while (!frame.ended) {
              expect(frame.number()).toBe(messages[read.length]?.length)
              read.push((messages[read.length] ?? []).map((each) => (typeof each === 'number' ? frame.number() : frame.text())))
            }
          }
          rest = rest.subarray(cut)
        }
        expect(read).toEqual(messages)
      }),
    )
  })

  test('end after a large string, because a decoded string keeps its whole frame in memory', () => {
    const frames = [...new FrameReader().read(encode([['x'.repeat(70_000)], ['y']]))]
    expect(frames).toHaveLength(2)
  })

  test('are refused if they are malformed, and are never read past their end', () => {
    const refusal = expect.objectContaining({ code: 'link-broken' }) as unknown
    const read = (bytes: Buffer): void => {
      for (const frame of new FrameReader(1_000).read(bytes)) while (!frame.ended) frame.text()
    }
    const expectRefusal = (bytes: Buffer): void => {
      let thrown: unknown
      try {
        read(bytes)
      } catch (error) {
        thrown = error
      }
      expect(thrown).toEqual(refusal)
    }
    expectRefusal(Buffer.from('GET / HTTP/1.1\r\n\r\n'))
    expectRefusal(Buffer.alloc(64))
    expectRefusal(encode([['x'.repeat(2_000)]]))
    const lying = encode([['abc']])
    lying.writeUInt32LE(1_000_000, 4)
    expectRefusal(lying)
    const long = encode([['abc']])
    long.writeUInt32LE(1_000_000, 8)
    expectRefusal(long)
  })
})
