import { describe, expect, it } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { createRandom, type Random } from '../../std/random.ts'
import { testSeed as seed } from '../../../test/support/random-seed.ts'
import { frame } from '../grpc.ts'
import { ageOfLease, grantLease, logIn, renewLease, transaction, watchKey } from './requests.ts'
import { createFrameDecoder, encode, type Field, Message, messageBytesMax } from './protobuf.ts'

const requests = [transaction([], []), grantLease(1), renewLease(1n), ageOfLease(1n), logIn('', ''), watchKey('', 0n)]

const bytesOf = (random: Random, length: number): Buffer => Buffer.from(Array.from({ length }, () => random.int(256)))
const integerOf = (random: Random): bigint => bytesOf(random, 8).readBigInt64BE() >> BigInt(random.int(64))

/** Returns a random message whose nesting depth and field numbers are like those of etcd's responses. */
function messageOf(random: Random, depth = 4): Buffer {
  const field = (): Field => [random.between(1, 11), depth > 0 && random.chance(0.5) ? messageOf(random, depth - 1) : integerOf(random)]
  return encode(Array.from({ length: random.int(5) }, field))
}

function piecesOf(random: Random, bytes: Buffer): Buffer[] {
  const pieces: Buffer[] = []
  for (let at = 0; at < bytes.length; at += pieces.at(-1)?.length ?? 0) pieces.push(bytes.subarray(at, at + random.between(1, 40)))
  return pieces
}

describe(`the gRPC wire format (HEADRACE_SEED=${seed})`, () => {
  it('matches the examples in the protobuf encoding guide', () => {
    expect(encode([[1, 150]]).toString('hex')).toBe('089601')
    expect(encode([[2, 'testing']]).toString('hex')).toBe('120774657374696e67')
    expect(encode([[1, -2]]).toString('hex')).toBe('08feffffffffffffffff01')
  })

  it('decodes the values that were encoded', () => {
    const random = createRandom(seed)
    for (let round = 0; round < 500; round++) {
      const [number, integer, bytes] = [random.between(1, 5_000), integerOf(random), bytesOf(random, random.int(300))]
      const message = new Message(Buffer.concat([encode([[number, integer]]), encode([[number + 1, bytes]])]))
      expect([message.integer(number), message.bytes(number + 1).toString('hex')]).toEqual([integer, bytes.toString('hex')])
    }
  })

  it('skips fixed-width fields, which a later etcd version could add', () => {
    expect(new Message(Buffer.from('09010203040506070815010203041807', 'hex')).integer(3)).toBe(7n)
  })

  it('decodes the same messages however the stream is split into chunks', () => {
    const random = createRandom(seed)
    for (let round = 0; round < 200; round++) {
      const messages = Array.from({ length: random.int(6) }, () => bytesOf(random, random.chance(0.2) ? 0 : random.int(100)))
      const frames = createFrameDecoder()
      expect(piecesOf(random, Buffer.concat(messages.map(frame))).flatMap((piece) => frames.read(piece))).toEqual(messages)
    }
  })

  it('either decodes damaged input or fails with engine-failed', () => {
    const random = createRandom(seed)
    const ends = new Set<string>()
    for (let round = 0; round < 3_000; round++) {
      const whole = random.chance(0.1) ? bytesOf(random, random.int(60)) : messageOf(random)
      const bytes = frame(random.chance(0.2) ? whole.subarray(0, random.int(whole.length + 1)) : whole)
      for (let left = random.int(3); left > 0; left--) bytes[random.int(bytes.length)] = random.pick([0, 0x7f, 0x80, 0xff, random.int(256)])
      try {
        const frames = createFrameDecoder()
        for (const message of piecesOf(random, bytes).flatMap((piece) => frames.read(piece)))
          for (const { read } of requests) read(new Message(message))
        ends.add('read')
      } catch (error) {
        ends.add(HeadraceError.is(error) ? error.code : `${String(error)} for ${bytes.toString('hex')}`)
      }
    }
    expect([...ends].sort()).toEqual(['engine-failed', 'read'])
  })

  it.each([
    ['a field that is longer than its message', '0a0561'],
    ['an unterminated number', '0880'],
    ['a number of eleven bytes', `08${'80'.repeat(10)}01`],
  ])('refuses %s', (_, hex) => {
    expect(() => new Message(Buffer.from(hex, 'hex'))).toThrow(/cannot be read/)
  })

  it('refuses an oversized message as soon as its frame header arrives', () => {
    const head = Buffer.alloc(5)
    head.writeUInt32BE(messageBytesMax + 1, 1)
    expect(() => createFrameDecoder().read(head)).toThrow(/more than/)
  })
})
