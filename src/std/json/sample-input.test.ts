import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { inputSchema } from '../../app/openapi/document.ts'
import { sampleInput } from './sample-input.ts'

describe('a sample input', () => {
  it.each([
    ['an order', z.object({ sku: z.string().min(1), quantity: z.int().min(1).max(5), note: z.string().optional() })],
    [
      'bounds',
      z.object({ a: z.int().min(10).max(20), b: z.number().max(0.5), c: z.int().min(-5), d: z.string().min(12), e: z.string().max(3) }),
    ],
    [
      'choices',
      z.object({ kind: z.enum(['a', 'b']), one: z.literal('only'), either: z.union([z.string(), z.number()]), maybe: z.boolean() }),
    ],
    [
      'nesting',
      z.object({
        list: z.array(z.object({ x: z.int() })).min(1),
        empty: z.array(z.string()),
        deep: z.object({ er: z.object({ y: z.null() }) }),
      }),
    ],
    ['formats', z.object({ a: z.iso.date(), b: z.iso.datetime(), c: z.email(), d: z.url(), e: z.uuid() })],
    ['a default', z.object({ size: z.string().default('large') })],
  ])('is valid for its schema: %s', (_name, schema) => {
    expect(schema.safeParse(sampleInput(inputSchema(schema))).error).toBeUndefined()
  })

  it('includes the name of the field in a string value', () => {
    expect(sampleInput({ type: 'object', required: ['sku'], properties: { sku: { type: 'string' } } })).toEqual({ sku: 'sku-1' })
  })

  it('is generated for a recursive schema, and is null without a schema', () => {
    const tree: Record<string, unknown> = { type: 'object', required: ['child'] }
    tree['properties'] = { child: tree }
    expect(JSON.stringify(sampleInput(tree))).toContain('null')
    expect(sampleInput(undefined)).toBe(null)
  })
})
