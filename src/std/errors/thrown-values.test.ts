import { runInNewContext } from 'node:vm'
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { oddThrows } from '../../../test/support/odd-throws.ts'
import { testSeed as seed } from '../../../test/support/random-seed.ts'
import { HeadraceError } from './errors.ts'
import { isStorable } from '../text/storable-text.ts'
import { errorMessage, fieldOf, isError, logThrown } from './thrown-values.ts'

const fails = (): never => {
  throw new Error('looked at')
}
const silent = (fields: object): Error => Object.assign(new Error('x'), { message: '' }, fields)

describe('errorMessage', () => {
  it.each(oddThrows)('describes $name as $reason', ({ make, reason }) => {
    expect(errorMessage(make())).toBe(reason)
  })

  it('returns only the message if the thrown value has a message', () => {
    expect(errorMessage(new TypeError('no stock', { cause: new Error('below') }))).toBe('no stock')
    expect(errorMessage({ message: 'no stock', token: 'secret' })).toBe('no stock')
    expect(errorMessage(new AggregateError([new Error('one')], 'all failed'))).toBe('all failed')
  })

  it('falls back to the inner errors, or else to the code and the cause, if an error has no message', () => {
    expect(errorMessage(silent({ code: 'EPIPE', errors: ['a', 'a', 'b', 'c', 'd', 'e', 'f'] }))).toBe('a; b; c; d; and 2 more')
    expect(errorMessage(silent({ code: 'EPIPE' }))).toBe('EPIPE')
    expect(errorMessage(silent({ message: ' \n', cause: new Error('below') }))).toBe('below')
    expect(errorMessage(silent({ code: 14, cause: silent({ cause: 'below' }) }))).toBe('14: below')
  })

  it('converts primitive values and functions to text', () => {
    expect([undefined, null, 0, false, fails].map((each) => errorMessage(each)).join()).toBe('undefined,null,0,false,function fails')
  })

  it('lists the field names of an object, and shows only the values that describe a failure', () => {
    const response = { status: 401, error: { message: 'expired' }, url: 'postgres://a:secret@b', headers: { cookie: 'secret' } }
    expect(errorMessage(response)).toBe('{ status: 401, error: expired, url, headers }')
    expect(errorMessage({ a: 1, b: 2, c: 3, d: 4, e: 5, f: 6 })).toBe('{ a, b, c, d, e, … }')
    expect(errorMessage({ detail: 'x'.repeat(500) })).toMatch(/^\{ detail: x{92}… \}$/)
    expect(errorMessage(new Response('secret', { status: 502 }))).toMatch(/Response \{ status: 502/)
    expect(errorMessage(Buffer.from('secret'))).toBe('Buffer')
    expect(errorMessage({ toString: () => 'its own words' })).toBe('its own words')
    expect(errorMessage({})).toBe('{}')
  })

  it('truncates the message at the length limit without leaving half of a surrogate pair', () => {
    expect(errorMessage('x'.repeat(1e6))).toHaveLength(2_000)
    expect(errorMessage('a😀😀', 4)).toBe('a😀\uFFFD')
  })

  it('reads only a bounded number of properties of an infinitely nested object or a huge array', () => {
    let reads = 0
    const endless = (): object => new Proxy({}, { get: () => (++reads > 1e5 ? fails() : endless()) })
    expect(errorMessage(endless())).not.toBe('')
    expect(reads).toBeLessThan(1_000)
    expect(errorMessage(silent({ errors: Object.assign(['a'], { length: 2 ** 32 - 1 }) }))).toBe('a; and 4294967290 more')
  })

  it('returns a short, non-empty string that a database can store, for any thrown value', async () => {
    const unit = fc.oneof(fc.constantFrom(0, 0x20, 0x61), fc.integer({ min: 0xd7f0, max: 0xe010 }))
    const text = fc.array(unit, { maxLength: 12 }).map((units) => String.fromCharCode(...units))
    const name = fc.constantFrom('message', 'errors', 'cause', 'code', 'name', 'status', 'toString', 'constructor', 'other')
    const base = fc.constantFrom<() => object>(
      () => ({}),
      () => [],
      () => Object.create(null),
      () => silent({}),
      () => new HeadraceError('internal'),
    )
    const traps = fc.subarray(['get', 'has', 'ownKeys', 'getPrototypeOf'])
    // The generators produce factory functions, so that fast-check never inspects a value whose getters may throw.
    const { thing } = fc.letrec<{ thing: () => unknown }>((tie) => ({
      thing: fc.oneof(
        { maxDepth: 6 },
        fc.oneof(text, fc.anything({ withBigInt: true, withNullPrototype: true, withTypedArray: true })).map((value) => () => value),
        fc.constantFrom(...oddThrows.map(({ make }) => make)),
        fc.array(tie('thing'), { maxLength: 3 }).map((makers) => () => makers.map((make) => make())),
        fc
          .tuple(base, fc.array(fc.tuple(name, fc.oneof(tie('thing'), fc.constantFrom('throws', 'itself'))), { maxLength: 4 }), traps)
          .map(([make, fields, failing]) => () => {
            const made = make()
            for (const [field, value] of fields)
              Object.defineProperty(made, field, {
                configurable: true,
                enumerable: true,
                get: typeof value === 'function' ? value : value === 'itself' ? () => made : fails,
              })
            return failing.length === 0 ? made : new Proxy(made, Object.fromEntries(failing.map((trap) => [trap, fails])))
          }),
      ),
    }))
    const holds = fc.property(thing, fc.integer({ min: 1, max: 60 }), (make, charactersMax) => {
      const thrown = make()
      const reason = errorMessage(thrown, charactersMax)
      expect(reason.trim()).not.toBe('')
      expect(reason.length).toBeLessThanOrEqual(charactersMax)
      expect(isStorable(reason)).toBe(true)
      if (HeadraceError.is(thrown)) expect(typeof thrown.message).toBe('string')
    })
    await fc.assert(holds, { seed, numRuns: 1_000 })
  })
})

describe('inspecting a thrown value', () => {
  it.each(oddThrows)('does not throw for $name', ({ make }) => {
    expect(HeadraceError.is(make())).toBe(false)
    expect(fieldOf(make(), 'unknown')).toBeUndefined()
  })

  it('recognises an Error from another JavaScript realm', () => {
    expect([runInNewContext('new Error("x")'), new Error('x'), { message: 'x' }, null].map(isError)).toEqual([true, true, false, false])
  })

  it('passes an Error to the logger unchanged, and any other value as a description', () => {
    const [error, logged] = [new Error('x'), [] as unknown[]]
    for (const thrown of [error, { token: 'secret' }]) logThrown(thrown, (err) => logged.push(err))
    expect(logged).toEqual([error, '{ token }'])
  })
})
