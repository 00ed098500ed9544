import { inspect } from 'node:util'
import { gzipSync } from 'node:zlib'
import { expect, test } from 'vitest'
import { decodeUtf8, parseJson } from './parse-json.ts'

const read = (input: string | Buffer): unknown => parseJson(decodeUtf8(Buffer.from(input as string), 'It'), 'It')

function refusalOf(input: string | Buffer): unknown {
  try {
    return read(input)
  } catch (error) {
    return error
  }
}

test('a byte order mark is ignored at the start, and kept in a string', () => {
  const text = '\ufeff"\ufeffë😀"\r\n'
  expect([read(text), parseJson(text, 'It')]).toEqual(['\ufeffë😀', '\ufeffë😀'])
})

test.each([
  ['Latin-1', Buffer.from('"Zoë"', 'latin1'), 'It is not UTF-8.'],
  ['a character that is cut off', Buffer.from('"😀').subarray(0, 4), 'It is not UTF-8.'],
  ['UTF-16', Buffer.from('\ufeff{}', 'utf16le'), 'It is not UTF-8.'],
  ['gzip', gzipSync('{}'), 'It is not UTF-8.'],
  ['UTF-16 without a byte order mark', Buffer.from('{}', 'utf16le'), 'It is not JSON at position 1.'],
  ['a trailing comma', '{"a":1,}', 'It is not JSON at position 7.'],
  ['a second value', '{}\n{}', 'It is not JSON at position 3.'],
  ['an unknown word', '[None]', 'It is not JSON.'],
  ['an empty text', '', 'It is not JSON.'],
])('%s is refused with its cause', (_what, input, cause) => {
  expect(refusalOf(input)).toMatchObject({ code: 'body-not-json', message: expect.stringContaining(cause) as string })
})

test.each(['hunter2', '{"a":hunter2}', '{"hunter2" 1}', '[ at position 4711]', Buffer.from('"hunter2ë"', 'latin1')])(
  'no part of the error quotes the input %s',
  (input) => {
    const error = refusalOf(input)
    expect(error).not.toHaveProperty('cause')
    expect(inspect(error, { showHidden: true, depth: null })).not.toMatch(/hunter2|4711/)
  },
)
