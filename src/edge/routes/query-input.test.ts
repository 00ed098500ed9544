/**
 * Tests how a query's input is read from a URL. The edge must read exactly the input that the client wrote, and must
 * refuse malformed parameters with a specific error code.
 */
import { parse } from 'node:querystring'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { parametersOf } from '../../client/query-parameters.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseQueryInput } from './query-input.ts'

const read = (search: string, depthMax = 64): unknown => JSON.parse(parseQueryInput(parse(search), depthMax))

test('every JSON value is unchanged after the client encodes it and the edge decodes it', async () => {
  const name = fc.oneof(fc.constantFrom('a', 'b', '', 'a,b', '$json', '$list', '$input', 'toString', 'a b', '\ud800'), fc.string())
  const text = fc.oneof(fc.constantFrom('', 'null', '1', '"', 'a+b c&d', '\udc00', '\ufeff', 'ä🙂'), fc.string())
  const member = fc.oneof(text, fc.jsonValue({ maxDepth: 2 }))
  const fields = fc.dictionary(name, fc.oneof(member, fc.array(text, { maxLength: 3 }), fc.array(member, { maxLength: 2 })), { maxKeys: 3 })
  await fc.assert(
    fc.property(fc.oneof(fields, fields, member), (input) => {
      const json = JSON.stringify(input)
      fc.pre(!json.includes('__proto__') && !json.includes('"prototype"'))
      expect(read(parametersOf(input).exact)).toEqual(JSON.parse(json))
    }),
    { numRuns: 300 },
  )
})

test('any query string yields either JSON without a forbidden key, or a 400 error', async () => {
  const part = fc.constantFrom(...'$json $list $input a __proto__ constructor a,a , 1 1e999 [ {"prototype":1} {"__proto__":1} '.split(' '))
  await fc.assert(
    fc.property(fc.array(fc.tuple(part, part), { maxLength: 4 }), (pairs) => {
      let input: unknown
      try {
        input = read(new URLSearchParams(pairs).toString())
      } catch (error) {
        return HeadraceError.is(error) && error.status === 400
      }
      return !/[{,]"(__proto__":|constructor":\{"prototype")/.test(JSON.stringify(input))
    }),
    { numRuns: 500 },
  )
})

test.each([
  ['a=1&b=x&b=y', { a: '1', b: ['x', 'y'] }],
  ['a=1&b=true&$json=a,b,c', { a: 1, b: true, c: null }],
  ['a=1&$json=a&$json=a&$list=a,b', { a: [1], b: [] }],
  ['a=x&a=7&a="7"&$json=a', { a: ['x', 7, '7'] }],
  ['$input=7', 7],
])('the query string %s is read as %j', (search, input) => expect(read(search)).toEqual(input))

test.each([
  ['a="x"&$json=a', 'parameter-invalid'],
  ['a=1e999&$json=a', 'body-not-json'],
  ['a=[[[]]]&$json=a', 'body-too-deep'],
  ['$input=[[[[]]]]', 'body-too-deep'],
  ['$list=__proto__', 'body-forbidden-key'],
  ['constructor={"prototype":1}&$json=constructor', 'body-forbidden-key'],
  ['$input=1&$input=2', 'parameter-invalid'],
  ['$input=1&a=1', 'parameter-invalid'],
  ['$input={"a":1}', 'parameter-invalid'],
  ['$json=', 'parameter-invalid'],
])('the query string %s is refused with %s', (search, code) => expect(() => read(search, 3)).toThrow(expect.objectContaining({ code })))

test('a list with a missing element has no all-strings fallback, which would drop that element', () =>
  expect(parametersOf({ ids: [undefined] }).asText).toBe(null))
