import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { inputSchema } from '../../../../app/openapi/document.ts'
import { fieldsOf, inputOf, textsOf } from './fields.ts'

const order = z.object({
  sku: z.string(),
  quantity: z.int().min(2),
  gift: z.boolean(),
  speed: z.enum(['slow', 'fast']),
  address: z.object({ city: z.string(), floor: z.number().optional() }),
  coupon: z.object({ code: z.string() }).optional(),
  tags: z.array(z.string()),
})
const fields = fieldsOf(inputSchema(order))

test('gives each member a field of its kind, and starts with an input that the schema accepts', () => {
  expect(fields.map(({ path, kind }) => `${path.join('.')} ${kind}`)).toEqual([
    ...['sku text', 'quantity number', 'gift choice', 'speed choice'],
    ...['address.city text', 'address.floor number', 'coupon json', 'tags json'],
  ])
  const samples = fields.map(({ sample }) => sample)
  expect(order.parse(inputOf(fields, samples).input)).not.toHaveProperty('coupon')
})

test('shows any valid input in the fields, and reads the same input back', async () => {
  const inputs = fc.record(
    {
      sku: fc.string(),
      quantity: fc.integer(),
      gift: fc.boolean(),
      speed: fc.constantFrom('slow', 'fast'),
      address: fc.record({ city: fc.string(), floor: fc.double({ noNaN: true, noDefaultInfinity: true }) }, { requiredKeys: ['city'] }),
      coupon: fc.record({ code: fc.string() }),
      tags: fc.array(fc.string()),
    },
    { requiredKeys: ['sku', 'quantity', 'gift', 'speed', 'address', 'tags'] },
  )
  await fc.assert(
    fc.property(inputs, (input) => void expect(inputOf(fields, textsOf(fields, input)).input).toEqual(JSON.parse(JSON.stringify(input)))),
  )
})

test.each([
  [' 12 ', 12],
  ['+.5', 0.5],
  ['1,5', undefined],
  ['0x10', undefined],
  ['1e999', undefined],
])('reads %j as the number %s, or says what to enter', (text, value) => {
  const { input, problems } = inputOf(fieldsOf(inputSchema(z.object({ n: z.number() }))), [text])
  expect([input, problems]).toEqual([{ n: value }, [value === undefined ? expect.stringContaining('Enter a number') : null]])
})

test('offers one JSON field if the schema is unknown or is no plain object, and no field for an empty object', () => {
  for (const schema of [{}, inputSchema(z.array(z.int())), inputSchema(z.record(z.string(), z.int()))])
    expect(inputOf(fieldsOf(schema), ['[1]']).input).toEqual([1])
  expect(inputOf(fieldsOf(inputSchema(z.object({}))), [])).toEqual({ input: {}, problems: [] })
})

test('takes an empty field for null where the schema allows null, and names the shape of a JSON field', () => {
  const variants = z.union([z.object({ card: z.string() }), z.array(z.int())])
  const nullable = fieldsOf(inputSchema(z.object({ note: z.string().nullable(), pay: variants })))

  expect(nullable.map(({ kind, hint }) => `${kind}: ${hint}`)).toEqual(['text: string, or null', 'json: { card: string } | integer[]'])
  expect(inputOf(nullable, ['', '[]']).input).toEqual({ note: null, pay: [] })
})
