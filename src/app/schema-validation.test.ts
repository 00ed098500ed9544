import { expect, it } from 'vitest'
import { z } from 'zod'
import { codeOf, errorOf } from '../../test/support/apps.ts'
import { validateInput } from './validate.ts'

const check = async (schema: z.ZodType, input: unknown): Promise<unknown> => validateInput('the test', schema, input, 10_000)

it('runs an async zod refinement only once, so that it causes no unhandled rejection', async () => {
  let calls = 0
  const known = async (): Promise<boolean> => {
    calls += 1
    throw new Error('the service is away')
  }
  expect(await codeOf(check(z.object({ to: z.array(z.string().refine(known)).optional() }), { to: ['x'] }))).toBe('handler-failed')
  expect(calls).toBe(1)
})

it('runs a non-async refinement that returns a promise only once per input, from the second input on', async () => {
  const seen: string[] = []
  const schema = z.object({ to: z.string().refine((to) => Promise.resolve(seen.push(to) > 0 && to !== 'bad')) })
  await check(schema, { to: 'first' })
  expect(await check(schema, { to: 'second' })).toEqual({ to: 'second' })
  expect((await errorOf(check(schema, { to: 'bad' }))).details).toMatchObject({ issues: [{ path: 'to' }] })
  expect(seen.filter((to) => to !== 'first')).toEqual(['second', 'bad'])
})

it('validates synchronously without async refinements, even if the schema is recursive or has thrown', async () => {
  const tree = z.object({
    name: z.string().refine((name) => JSON.parse(name) !== null),
    get children() {
      return z.array(tree)
    },
  })
  expect(await codeOf(check(tree, { name: '{', children: [] }))).toBe('handler-failed')
  expect(validateInput('the test', tree, { name: '1', children: [] }, 10_000)).toEqual({ name: '1', children: [] })
})

it('detects an async refinement that comes after hundreds of object schemas', async () => {
  let checks = 0
  const events = Array.from({ length: 200 }, (_, n) => z.object({ n: z.literal(n), about: z.object({}) }))
  const schema = z.object({ event: z.union(events), user: z.object({ name: z.string().refine(async () => ++checks > 0) }) })
  await validateInput('the test', schema, { event: { n: 0, about: {} }, user: { name: 'ann' } }, 10_000)
  expect(checks).toBe(1)
})

it('validates with a schema whose getters create new schemas endlessly', () => {
  let made = 0
  const filter = (): z.ZodType => {
    if (++made > 5_000) throw new Error('too many schemas')
    return z.object({
      get and() {
        return z.array(filter()).optional()
      },
      get not() {
        return filter().optional()
      },
    })
  }
  expect(validateInput('the test', filter(), { not: {} }, 10_000)).toEqual({ not: {} })
})
