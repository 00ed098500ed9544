import { gzipSync } from 'node:zlib'
import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { utf8Of } from './encoding.ts'
import { errorMessage } from '../errors/thrown-values.ts'
import { findJsonSyntaxError } from './json-syntax-error.ts'
import { decodeUtf8, parseJson } from './parse-json.ts'

const source = { name: 'It' }
const read = (input: string | Buffer): unknown => parseJson(decodeUtf8(utf8Of(Buffer.from(input as string)), source), source)

function refusalOf(input: string | Buffer): string {
  try {
    read(input)
  } catch (error) {
    expect(error).toMatchObject({ code: 'body-not-json' })
    return errorMessage(error)
  }
  return 'none'
}

function isJson(text: string): boolean {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}

describe('the error for invalid JSON', () => {
  test('states the problem, its location and how to fix it', () => {
    expect(refusalOf('{"a":1,}')).toBe('It is not JSON at line 1, column 7: a trailing comma comes before }. Remove the comma.')
  })

  test.each([
    ['[1,\r\n2,\r3,\n]', 3, 2, 'trailing comma'],
    ['\ufeff{"😀":NaN}', 1, 6, 'NaN is not a JSON number'],
    ['[-Infinity]', 1, 2, '-Infinity is not a JSON number'],
    ['[undefined]', 1, 2, 'Write null'],
    ['[None]', 1, 2, 'Write null'],
    ['[True]', 1, 2, 'Write true'],
    ['{\n  // why\n}', 2, 3, 'comment'],
    ['[1 /* why */]', 1, 4, 'comment'],
    ["{'a':1}", 1, 2, 'single quote'],
    ['{"a":“b”}', 1, 6, 'typographic quote'],
    ['{a:1}', 1, 2, 'key has no double quotes'],
    ['{\\"a\\":1}', 1, 2, 'escaped outside'],
    ['{"a":b}', 1, 6, 'word has no double quotes'],
    ['{"a" 1}', 1, 6, 'colon is missing'],
    ['{"a":}', 1, 6, 'value is missing'],
    ['{"a":1 "b":2}', 1, 8, 'comma or } is missing'],
    ['{"a":[1}', 1, 8, 'Match the brackets'],
    ['{"a":007}', 1, 6, 'number is malformed'],
    ['{"a":\u00a01}', 1, 6, 'U+00A0'],
    ['"C:\\Users"', 1, 4, 'backslash'],
    ['"a\nb"', 1, 3, 'line ends inside a string'],
    ['"a\tb"', 1, 3, '\\u0009'],
    ['```json\n{}\n```', 1, 1, 'Markdown fence'],
    ['<html>', 1, 1, 'HTML'],
    ['{"a":[1\n', 1, 8, 'ends inside an array'],
    ['{"a":"b', 1, 6, 'ends inside the string'],
    ['{}\n{}', 2, 1, 'second value'],
    [' ', 1, 1, 'empty'],
    [Buffer.from('{\n"a":"Zoë"}', 'latin1'), 2, 8, '0xEB is not UTF-8'],
    [Buffer.from('\ufeff"a\ud83d"', 'utf16le'), 1, 3, 'character is incomplete'],
    [Buffer.from('{"a":1}', 'utf16le'), 1, 1, 'UTF-16 without a byte order mark'],
    [Buffer.from([0xff, 0xfe, 0, 0, 0x31, 0, 0, 0]), 1, 1, 'UTF-32'],
    [gzipSync('{}'), 1, 1, 'gzip'],
  ])('has the right line, column and explanation in case %#', (input, line, column, words) => {
    expect(refusalOf(input)).toContain(`at line ${line}, column ${column}: `)
    expect(refusalOf(input)).toContain(words)
  })

  test('never quotes the input, however long or deeply nested the input is', () => {
    for (const part of ['[', '{"hunter2":', 'hunter2', '"hunter2', '1', '\\', ' ']) {
      const message = refusalOf(`[${part.repeat(200_000)}`)
      expect(message).toMatch(/^It is not JSON at .{20,200}$/)
      expect(message).not.toContain('hunter2')
    }
  })
})

test('UTF-8 or UTF-16 JSON with a byte order mark parses to the same value as JSON without the mark', async () => {
  await fc.assert(
    fc.property(fc.json({ stringUnit: 'grapheme' }), (text) => {
      const wide = Buffer.from(`\ufeff${text}`, 'utf16le')
      for (const saved of [`\ufeff${text}`, wide, Buffer.from(wide).swap16()]) expect(read(saved)).toEqual(JSON.parse(text))
      expect(parseJson(`\ufeff${text}`, source)).toEqual(JSON.parse(text))
    }),
  )
})

describe('findJsonSyntaxError', () => {
  const token = fc.constantFrom(...'{}[]",:\\ \n\t\0-+.eE019u/\'é\ufeff'.split(''), 'true', 'null', 'fals', '"a"', '\\u00e9', '"a":')
  const tokens = fc.array(token, { maxLength: 8 }).map((parts) => parts.join(''))
  const json = fc.tuple(fc.jsonValue({ maxDepth: 3 }), fc.nat(2)).map(([value, indent]) => JSON.stringify(value, null, indent))
  const edited = fc.tuple(json, fc.nat(), fc.nat(2), fc.option(token)).map(([text, place, dropped, added]) => {
    const at = place % (text.length + 1)
    return text.slice(0, at) + (added ?? '') + text.slice(at + dropped)
  })

  test('finds an error in exactly the texts that JSON.parse rejects', async () => {
    await fc.assert(
      fc.property(fc.oneof(tokens, edited), (text) => {
        const fault = findJsonSyntaxError(text)
        return fault === null ? isJson(text) : !isJson(text) && fault.at >= 0 && fault.at <= text.length
      }),
      { numRuns: repeatCount({ some: 1_000, all: 5_000 }) },
    )
  })

  test('reports truncated JSON as unfinished', async () => {
    await fc.assert(
      fc.property(json, fc.nat(), (text, place) => {
        expect(findJsonSyntaxError(`[${text}]`.slice(0, place % (text.length + 2)))?.kind).toBe('unfinished')
      }),
      { numRuns: 500 },
    )
  })
})
