import { expectTypeOf, test } from 'vitest'
import { z } from 'zod'
import type { Client } from '../client/types.ts'
import { accept, command, defineApp, followUp, reject } from '../entries/index.ts'

const input = z.object({ seat: z.string() })
const key = ({ seat }: { seat: string }) => seat

const release = command('seat.release', { input, key, internal: true, run: () => accept() })
const charge = command('seat.charge', {
  input: z.object({ seat: z.string(), cents: z.number() }),
  key,
  async perform({ input, id }) {
    expectTypeOf(input).toEqualTypeOf<{ seat: string; cents: number }>()
    return { receipt: id, at: new Date() }
  },
  run({ performed }) {
    expectTypeOf(performed).toEqualTypeOf<{ readonly receipt: string; readonly at: string }>()
    return accept()
  },
})
const hold = command('seat.hold', { input, key, run: ({ input }) => accept(1, { send: [followUp(release, input, { afterMs: 1 })] }) })

test('a follow-up has the input type of its command', () => {
  // @ts-expect-error: cents is missing
  followUp(charge, { seat: 'a' })
  // @ts-expect-error: a name is not a command
  followUp('seat.charge', { seat: 'a', cents: 1 })
})

test('only a command with perform receives performed', () => {
  // @ts-expect-error: there is no perform
  command('plain', { input, key, run: ({ performed }) => accept(performed) })
  const silent = command('silent', { input, key, perform: async () => {}, run: () => accept() })
  const untyped = command('untyped', { input, key, perform: async () => JSON.parse('1'), run: ({ performed }) => accept(performed.any) })
  const app = defineApp({ name: 'shop', commands: [silent, untyped, hold] })
  expectTypeOf<keyof Client<typeof app>>().toEqualTypeOf<'seat' | 'query'>()
})

test('commands that send themselves or each other keep their inferred types', () => {
  const tick = command('tick', {
    input,
    key,
    run: ({ input }) => (input.seat === '' ? reject('empty') : accept(7, { send: () => [followUp(tick, input, { afterMs: 1 })] })),
  })
  const ping = command('ping', { input, key, run: ({ input }) => accept('a', { send: () => [followUp(pong, input)] }) })
  const pong = command('pong', { input, key, run: async ({ input }) => accept(true, { send: [followUp(ping, input)] }) })
  const wrong = command('wrong', {
    input,
    key,
    // @ts-expect-error: the input is checked inside the function too
    run: () => accept(null, { send: () => [followUp(wrong, { seat: 1 })] }),
  })
  expectTypeOf(tick.types?.result).toEqualTypeOf<number | undefined>()
  expectTypeOf(tick.types?.code).toEqualTypeOf<'empty' | undefined>()
  expectTypeOf(ping.types?.result).toEqualTypeOf<string | undefined>()
})

test('a client has no method for an internal command', () => {
  const app = defineApp({ name: 'shop', commands: [hold, release, charge] })
  expectTypeOf<keyof Client<typeof app>['seat']>().toEqualTypeOf<'hold'>()
})

test('a schedule has the input type of its command', () => {
  const commands = [hold, release, charge] as const
  defineApp({ name: 'shop', commands, schedules: { a: { cron: '0 3 * * *', command: release, input: { seat: 'a' } } } })
  // @ts-expect-error: cents is missing
  defineApp({ name: 'shop', commands, schedules: { a: { cron: '0 3 * * *', command: charge, input: { seat: 'a' } } } })
})
