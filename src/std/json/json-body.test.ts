import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { HeadraceError } from '../errors/errors.ts'
import { jsonDepth } from './json-checks.ts'
import { parseBody, isTooDeep } from './json-body.ts'

function codeOf(body: string | Buffer, depthMax = 32): string {
  try {
    parseBody(Buffer.from(body as string), depthMax)
  } catch (error) {
    return HeadraceError.is(error) ? error.code : String(error)
  }
  return 'none'
}

test('parseBody returns the same value as JSON.parse for any JSON without forbidden keys', async () => {
  await fc.assert(
    fc.property(fc.json({ depthSize: 'small' }), (text) => {
      fc.pre(!/__proto__|constructor/.test(text))
      expect(parseBody(Buffer.from(text), 1_000)).toEqual(JSON.parse(text))
    }),
  )
})

describe('the depth check', () => {
  test('counts the nesting levels of the value, and ignores brackets inside strings', async () => {
    await fc.assert(
      fc.property(fc.json({ depthSize: 'medium' }), fc.integer({ min: 0, max: 6 }), (text, max) => {
        const bytes = Buffer.from(text)
        expect(isTooDeep(bytes, 0, bytes.length, max)).toBe(jsonDepth(JSON.parse(text), 1_000) > max)
      }),
    )
  })

  test('accepts a body at exactly the depth limit, and refuses one more level', () => {
    const nested = (levels: number): string => '['.repeat(levels) + ']'.repeat(levels)
    expect(codeOf(nested(32))).toBe('none')
    expect(codeOf(nested(33))).toBe('body-too-deep')
    expect(codeOf(`{"a":"${'['.repeat(100)}\\"${'['.repeat(100)}"}`)).toBe('none')
  })

  test('refuses a megabyte of brackets without overflowing the stack', () => {
    expect(codeOf('['.repeat(1024 * 1024))).toBe('body-too-deep')
    expect(codeOf('{"a":'.repeat(200_000))).toBe('body-too-deep')
    expect(codeOf('['.repeat(500_000) + ']'.repeat(500_000))).toBe('body-too-deep')
  })
})

describe('forbidden keys', () => {
  test.each([
    '{"__proto__":{"admin":true}}',
    '{"__proto__":1}',
    '[{"a":{"__proto__":null}}]',
    '{"__pr\\u006fto__":{}}',
    '{"\\u005f_proto__" : {}}',
    '{"constructor":{"prototype":{}}}',
    '{"c\\u006fnstructor":{"prototype":1}}',
    '{"constructor":{"prot\\u006ftype":1}}',
  ])('%s is refused', (text) => {
    expect(codeOf(text)).toBe('body-forbidden-key')
  })

  test.each([
    '{"constructor":"Bob the builder"}',
    '{"prototype":1}',
    '{"a":"__proto__"}',
    '{"a":"\\"__proto__\\":"}',
    '{"constructor":null}',
  ])('%s is accepted', (text) => {
    expect(codeOf(text)).toBe('none')
  })
})

test.each([
  ['', 'an empty string'],
  ['{"a":', 'truncated text'],
  ['{"a":1}x', 'text after the value'],
  ["{'a':1}", 'the wrong quotes'],
  ['{"a":NaN}', 'a literal that JSON does not have'],
])('parseBody refuses %s as invalid JSON: %s', (text) => {
  expect(codeOf(text)).toBe('body-not-json')
})

test('parseBody refuses invalid UTF-8 instead of inserting replacement characters', () => {
  expect(codeOf(Buffer.from([0x22, 0xff, 0x22]))).toBe('body-not-json')
  expect(codeOf(Buffer.from('"\u{1F600}"').subarray(0, 4))).toBe('body-not-json')
})

test('the error message of parseBody never quotes the request body', () => {
  try {
    parseBody(Buffer.from('{"password":"hunter2" "x"}'), 32)
    expect.unreachable()
  } catch (error) {
    expect(String(error)).not.toContain('hunter2')
  }
})
