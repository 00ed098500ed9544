import { describe, expect, it, onTestFinished } from 'vitest'
import { commandFor } from '../../../test/support/commands.ts'
import { cancelCommand } from '../../app/cancel-command.ts'
import { partitionOfValue } from '../../app/routing.ts'
import { accept, followUp } from '../../entries/index.ts'
import { accountIn } from '../../../test/support/partitions/bank.ts'
import { holdMs, seats } from '../../../test/support/partitions/seats.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'
import { segmentsOf } from '../batch/split-into-segments.ts'
import { sendsOf } from './send.ts'

const [buyer, seat] = [accountIn(0, 2), accountIn(1, 2)]
const cancelOf = (routingValue: string | number) => ({ name: `hold:${routingValue}`, routingValue })

async function started(partitions = true) {
  const fixture = seats(null)
  const app = await createTestApp(fixture.app, { partitions, now: () => 0 })
  onTestFinished(() => app.stop())
  return { ...fixture, app }
}

describe('a cancel with a routing value', () => {
  it.each([true, false])('removes the timer wherever it waits, and no other timer (partitions: %s)', async (partitions) => {
    const { app, hold, pay } = await started(partitions)
    const numbers = [0, 1].map((index) => [...Array(100).keys()].find((n) => partitionOfValue(String(n), 2) === index) as number)
    for (const each of [buyer, seat, 'unpaid', ...numbers]) await app.submit(hold, { seat: each })
    await app.submit(pay, { buyer, cancel: [`hold:${buyer}`, ...[seat, 'unused', ...numbers].map(cancelOf)] })
    await app.advance(0)
    expect((await app.followUps.list()).followUps.map(({ name }) => name)).toEqual(['hold:unpaid'])
    expect(new Set(app.outcomes.map(({ command }) => command))).toEqual(new Set(['hold', 'pay']))
  })

  const neighbour = ['a', 'b', 'c', 'd'].find((each) => partitionOfValue(each, 2) === 0) as string
  it.each([seat, neighbour])('keeps its order with the follow-ups for the same routing value, in any partition (%s)', async (seat) => {
    const { app, pay, isReleased } = await started()
    await app.submit(pay, { buyer, cancel: [cancelOf(seat)], holds: [seat] })
    await app.advance(0)
    expect((await app.followUps.list()).total).toBe(1)
    const inputs = [{ cancel: [cancelOf(seat)] }, { holds: [seat] }, { cancel: [cancelOf(seat)] }]
    await Promise.all(inputs.map((input) => app.submit(pay, { buyer, ...input })))
    await app.advance(holdMs)
    expect(await app.query(isReleased, { seat })).toBe(false)
  })

  it('holds back no command of another routing value in its batch', () => {
    const [cancel, hold] = [cancelCommand.name, 'hold']
    const commands = [[cancel, 'a'] as const, [hold, 'a/1'], [cancel, 'a'], [hold, 'a/2'], [hold, 'b']]
    const segments = segmentsOf(commands.map(([command, key], index) => commandFor(index, { command, key })))
    expect(segments.map((segment) => segment.map(({ entry }) => entry.position))).toEqual([[0], [1, 4], [2], [3]])
  })

  const sendsWith = (...cancel: unknown[]) => {
    const { commands, options: limits } = seats(null).app.definition
    const context = { commands, limits, partition: { index: 0, count: 2, generation: 1 }, now: 0, bytesMax: 1e6, beforeValidation() {} }
    return sendsOf(commandFor(1, { command: 'pay', key: buyer }).entry, accept(null, { cancel: cancel as string[] }), context)
  }

  it('is part of the commit if the value is that of the sender', () => {
    expect(sendsWith(cancelOf(buyer))).toMatchObject({ cancel: [`hold:${buyer}`], followUps: [] })
  })

  it('does not remove a follow-up that its sender sends under the same name', () => {
    const { app, hold } = seats(null)
    const { commands, options: limits } = app.definition
    const context = { commands, limits, partition: { index: 0, count: 2, generation: 1 }, now: 0, bytesMax: 1e6, beforeValidation() {} }
    const decision = accept(null, {
      cancel: [{ name: 'turn', routingValue: neighbour }],
      send: [followUp(hold, { seat: buyer }, { name: 'turn' })],
    })
    const sends = sendsOf(commandFor(1, { command: 'pay', key: buyer }).entry, decision, context)
    expect(sends).toMatchObject({ cancel: ['turn'], followUps: [{ row: { command: 'hold' } }] })
  })

  it('has a key that no command of the app blocks, and an id among those of the other follow-ups', () => {
    expect(sendsWith(cancelOf(seat)).followUps).toMatchObject([
      { row: { id: expect.stringMatching(/(?<!cancel)\.0$/) }, checked: { key: `${seat}/headrace:cancel` } },
    ])
  })

  it.each([
    [{ name: 'a' }, 'routingValue that is undefined'],
    [{ name: 'a', routingValue: '' }, 'a string of 0 bytes'],
    [{ name: 'a', routingValue: 'x'.repeat(497) }, 'a string of 497 bytes'],
    [{ name: 'a', routingValue: 'a\0' }, 'a string of 2 bytes'],
    [{ name: 'a', routingValue: Number.NaN }, 'is NaN'],
    [{ name: 'a', routingValue: { id: 1 } }, 'is an object'],
    [{ name: 'a', routing: 'b' }, 'the field "routing"'],
    [{ routingValue: 'b' }, 'a name of type undefined'],
    [null, 'a name of type object'],
  ])('fails its sender if it is invalid (%#)', (cancel, message) => {
    expect(() => sendsWith(cancel)).toThrow(
      expect.objectContaining({ code: 'follow-up-invalid', message: expect.stringContaining(message) as string }),
    )
  })

  it('cannot be sent by a caller, and adds nothing to the stored routing rules', async () => {
    const { app } = await started()
    await expect(app.submit({ name: cancelCommand.name } as never, cancelOf(seat) as never)).rejects.toMatchObject({
      code: 'command-unknown',
    })
    expect(Object.keys((await app.link.describe()).layout?.rules ?? {})).toEqual(['hold', 'release', 'pay'])
  })
})
