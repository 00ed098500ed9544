/** Tests what `send` and `cancel` promise: a commit schedules exactly what it says, and a cancel is strict. */
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, codeOf, collectEvents, sendCommand, stateOf, temporaryFolder } from '../../../test/support/apps.ts'
import { describeApp } from '../../app/openapi/document.ts'
import { sqliteQueue } from '../../entries/sqlite.ts'
import type { DiagnosticEvents } from '../../std/diagnostics.ts'
import { digestOf } from '../../std/hash.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import { day, forHomes, forms, hour, minute, ScriptApp, type Step, startTime } from '../../../test/support/owner/follow-ups/script-app.ts'

/** Holds the owner in a batch while `queue` runs, so that the commands that it sends share the next batch. */
async function inOneBatch(script: ScriptApp, queue: () => Promise<unknown>[]): Promise<void> {
  const tag = `gate ${script.gated.size}`
  script.gated.add(tag)
  const held = script.submit({ tag, key: 'gate', rejects: true })
  await script.gates.reached(tag)
  const sent = queue()
  script.gates.open(tag)
  await Promise.all([held, ...sent])
}

forHomes(['sqlite', 'postgres', 'a file with a server'], (home) => {
  test('every form of command sends now and later, and only if it commits', async () => {
    const script = await ScriptApp.start(home)
    for (const to of forms) {
      const send = (tag: string) => [
        { to, tag: `${tag} now` },
        { to, tag: `${tag} later`, afterMs: minute },
      ]
      script.throwing.add('throws')
      await script.submit({ tag: to, send: send(to) }, to)
      await script.submit({ tag: 'rejects', rejects: true, send: send('rejected') }, to)
      await script.submit({ tag: 'throws', send: send('thrown') }, to)
    }
    const early = forms.flatMap((form) => [form, `${form} now`])
    expect((await script.tagsAfter(minute - 1)).sort()).toEqual(early.sort())
    await script.restart()
    expect((await script.tagsAfter(1)).slice(early.length)).toEqual(forms.map((form) => `${form} later`))
    expect((await script.rows()).at(-1)?.due_at).toBe(startTime + minute)
    expect(await script.stored()).toBe(0)
  })

  test('a cancel in the same batch as the due time wins if it runs first', async () => {
    const script = await ScriptApp.start(home)
    const outcomes = collectEvents('headrace:batch')
    for (const canceller of forms)
      for (const to of forms) {
        await script.submit({ tag: 'hold', send: [{ to, tag: 'released', name: 'hold', afterMs: minute }] })
        await inOneBatch(script, () => {
          script.time += minute
          return [script.submit({ tag: 'pay', cancel: ['hold'] }, canceller)]
        })
        expect([...(outcomes.at(-1)?.outcomes.values() ?? [])].map(({ body }) => JSON.parse(body).code).sort()).toEqual([
          'cancelled',
          undefined,
        ])
      }
    expect(await script.tagsAfter(day)).not.toContain('released')
    expect(await script.stored()).toBe(0)
  })

  test('a follow-up that is parked behind a blocked key can still be cancelled, also after a restart', async () => {
    const script = await ScriptApp.start(home)
    script.throwing.add('blocker')
    const { position } = await script.submit({ tag: 'blocker' }, 'blocking')
    const send = [{ tag: 'cancelled', name: 'a' }, { tag: 'replaced', name: 'b' }, { tag: 'named', name: 'c' }, { tag: 'unnamed' }]
    await script.submit({ tag: 'send', key: 'other', send })
    await script.clock.advance(0)
    expect((await script.app.status()).counts).toMatchObject({ parked: 4, followUps: 3 })
    await script.submit({ tag: 'cancel', key: 'other', cancel: ['a'] })
    await script.restart()
    await script.submit({ tag: 'replace', key: 'other', send: [{ tag: 'replacement', name: 'b' }] })
    await script.app.deadLetters.drop(position)
    expect(await script.tagsAfter(0)).toEqual(['send', 'named', 'unnamed', 'cancel', 'replace', 'replacement'])
    expect(await script.stored()).toBe(0)
  })
})

describe('names', () => {
  test('a newer follow-up replaces an older one, also within one command or one batch', async () => {
    const script = await ScriptApp.start()
    const timer = (tag: string) => ({ tag, name: 'timer', afterMs: minute })
    await script.submit({ tag: 'a', send: [timer('first')] })
    await inOneBatch(script, () => [
      script.submit({ tag: 'b', send: [timer('second'), timer('third')] }),
      script.submit({ tag: 'c', send: [timer('fourth')], cancel: ['timer', 'unused'] }, 'databases'),
    ])
    expect(await script.stored()).toBe(1)
    expect(await script.tagsAfter(minute)).toEqual(['a', 'b', 'c', 'fourth'])
  })

  test('a follow-up can send its successor under its own name', async () => {
    const script = await ScriptApp.start()
    const timer = { name: 'timer', afterMs: minute }
    await script.submit({ tag: 'a', send: [{ tag: 'b', ...timer, send: [{ tag: 'c', ...timer }] }] })
    expect(await script.tagsAfter(2 * minute)).toEqual(['a', 'b', 'c'])
  })

  test.each(forms)('a cancel by a command that is rejected or fails has no effect (%s)', async (form) => {
    const script = await ScriptApp.start()
    await script.submit({ tag: 'hold', send: [{ tag: 'released', key: 'other', name: 'hold', afterMs: minute }] })
    await inOneBatch(script, () => {
      script.time += minute
      // The second command cancels, and then fails because its row has the id of the first one's row.
      return [
        script.submit({ tag: 'first' }, 'blocking', { id: 'same' }),
        script.submit({ tag: 'pay', cancel: ['hold'] }, form, { id: 'same' }),
      ]
    })
    expect(await script.tagsAfter(0)).toEqual(['hold', 'first', 'released'])
  })

  test('a dead letter whose name was cancelled is not applied by a redrive', async () => {
    const script = await ScriptApp.start()
    for (const tag of ['cancelled', 'kept', 'dropped']) script.throwing.add(tag)
    await script.submit({ tag: 'send', send: [...script.throwing].map((tag) => ({ tag, name: tag })) }, 'tables', { id: 'cause' })
    await script.clock.advance(0)
    const letters = await script.app.deadLetters.list()
    expect(letters[0]?.followUp?.cause).toEqual({ command: 'tables', id: 'cause', position: 1 })
    script.throwing.clear()
    await script.submit({ tag: 'cancel', cancel: ['cancelled'] })
    for (const { position, input } of letters) await script.app.deadLetters[input.includes('dropped') ? 'drop' : 'redrive'](position)
    expect(await script.tagsAfter(0)).toEqual(['send', 'kept', 'cancel'])
    expect(await script.stored()).toBe(0)
  })

  test('an operator lists, shows and cancels follow-ups by number or by name', async () => {
    const script = await ScriptApp.start()
    const { followUps } = script.app
    await script.submit({
      tag: 'a',
      send: ['named', 'numbered', 'kept'].map((tag) => ({ tag, afterMs: hour, ...(tag === 'named' && { name: tag }) })),
    })
    const [named, numbered] = (await followUps.list({ command: 'internal' })).followUps
    expect(await followUps.get({ name: 'named' })).toEqual({ ...named, state: 'waiting', dueAt: startTime + hour })
    await followUps.cancel({ name: 'named' })
    await followUps.cancel({ number: numbered?.number as number })
    for (const ref of [{ name: 'named' }, { name: '\0' }, { number: numbered?.number as number }, { number: 0.5 }])
      expect(await codeOf(followUps.cancel(ref))).toBe('follow-up-unknown')
    expect(await script.tagsAfter(hour)).toEqual(['a', 'kept'])
  })
})

describe('ids, order and time', () => {
  test('a resent command sends nothing again, and the ids depend only on the cause and the index', async () => {
    const idsOf = async (earlierCommands: number): Promise<string[]> => {
      const script = await ScriptApp.start()
      for (let count = 0; count < earlierCommands; count++) await script.submit({ tag: 'earlier', rejects: true })
      for (const _ of [1, 2])
        await script.submit({ tag: 'a', send: [{ tag: 'b' }, { tag: 'c', send: [{ tag: 'd' }] }] }, 'tables', { id: 'cause' })
      await script.clock.advance(0)
      return (await script.rows()).map(({ id }) => id)
    }
    const ids = await idsOf(0)
    expect(ids).toEqual(['cause', expect.stringMatching(/^[\w-]{22}\.0$/), ids[1]?.replace(/0$/, '1'), expect.any(String)])
    expect(await idsOf(3)).toEqual(ids)
  })

  test('a caller who uses the id of a follow-up first does not suppress it', async () => {
    const script = await ScriptApp.start()
    await script.submit({ tag: 'a', send: [{ to: 'tables', tag: 'bill', afterMs: 1 }] })
    const [{ id } = { id: '' }] = (await script.app.followUps.list()).followUps
    await script.submit({ tag: 'forged', rejects: true }, 'tables', { id })
    expect(await script.tagsAfter(1)).toEqual(['a', 'bill'])
  })

  test('a follow-up has the tenant and the caller of its cause', async () => {
    const script = await ScriptApp.start()
    const calls: unknown[] = []
    script.perform = ({ tenant, caller }) => calls.push({ tenant, caller })
    await script.submit({ tag: 'a', send: [{ tag: 'b', send: [{ to: 'performing', tag: 'c' }] }] }, 'tables', {
      tenant: 'acme',
      caller: { user: 7 },
    })
    await script.clock.advance(0)
    expect(calls).toEqual([{ tenant: 'acme', caller: { user: 7 } }])
  })

  test('a clock that is set back delays timers, but neither delays nor reorders the other follow-ups', async () => {
    const script = await ScriptApp.start('sqlite', { batchCommandsMax: 2 })
    await script.submit({
      tag: 'a',
      send: [
        { tag: 'timer', afterMs: minute },
        { tag: 'late timer', afterMs: hour },
      ],
    })
    await script.clock.advance(minute)
    const send = Array.from({ length: 10 }, (_, index) => ({ tag: `first ${index}` }))
    await script.submit({ tag: 'b', send })
    script.time -= day
    await script.submit({ tag: 'c', send: [{ tag: 'second' }, { tag: 'new timer', afterMs: minute }] })
    const sent = (await script.tagsAfter(minute)).filter((tag) => tag.length > 1)
    expect(sent).toEqual(['timer', ...send.map(({ tag }) => tag), 'second', 'new timer'])
    expect((await script.tagsAfter(day + hour)).filter((tag) => tag.endsWith('timer'))).toEqual(['timer', 'new timer', 'late timer'])
  })

  test('a timer fires by the real clock while the owner is idle', async () => {
    const script = await ScriptApp.start()
    await script.submit({ tag: 'a', send: [{ tag: 'timer', afterMs: 5 }] })
    script.time += 5
    await expect.poll(() => script.stored()).toBe(0)
  })
})

describe('capacity', () => {
  const followUpsIn = ({ outcomes }: DiagnosticEvents['headrace:batch']) =>
    [...outcomes.keys()].filter(({ entry }) => entry.followUp).length

  test('a flood of follow-ups takes at most half of each batch, and does not hold up those without a delay', async () => {
    const script = await ScriptApp.start('sqlite', { batchCommandsMax: 100 })
    await script.submit({ tag: 'flood', many: { count: 3_000, afterMs: minute } })
    const batches = collectEvents('headrace:batch')
    script.time += minute
    await script.submit({ tag: 'caller', send: [{ tag: 'next step' }] })
    const tags = await script.tagsAfter(0)
    expect(tags.indexOf('next step')).toBeLessThan(200)
    expect(new Set(tags).size).toBe(3_003)
    expect(Math.max(...batches.map(followUpsIn))).toBeLessThanOrEqual(50)
  })

  test('large follow-ups take at most half of the bytes of a batch, unless one alone is larger', async () => {
    const script = await ScriptApp.start('sqlite', { batchBytesMax: 64_000 })
    const batches = collectEvents('headrace:batch')
    await script.submit({ tag: 'a', send: [20_000, 20_000, 40_000].map((size) => ({ tag: 'x'.repeat(size) })) })
    await script.clock.advance(0)
    expect(batches.map(followUpsIn)).toEqual([0, 1, 1, 1])
  })

  test.each([
    [1, 64],
    [100, 150],
    [250, 256],
  ])('a batch with %i commands of callers gets %i follow-ups of a flood', async (callers, share) => {
    const script = await ScriptApp.start()
    await script.submit({ tag: 'flood', many: { count: 300, afterMs: minute } })
    const batches = collectEvents('headrace:batch')
    await inOneBatch(script, () => {
      script.time += minute
      return Array.from({ length: callers }, () => script.submit({ tag: 'caller' }))
    })
    expect(batches.slice(0, 2).map(followUpsIn)).toEqual([0, share])
  })

  test('follow-ups are applied once and in order while the backlog spills to home', async () => {
    const script = await ScriptApp.start('sqlite', { batchCommandsMax: 8, memoryCommandsMax: 16 })
    const send = Array.from({ length: 200 }, (_, index) => ({ tag: `f${index}`, ...(index % 2 === 0 && { name: `n${index}` }) }))
    await script.submit({ tag: 'send', send })
    await Promise.all(Array.from({ length: 200 }, () => script.submit({ tag: 'caller' })))
    expect((await script.tagsAfter(0)).filter((tag) => tag.startsWith('f'))).toEqual(send.map(({ tag }) => tag))
    expect(await script.stored()).toBe(0)
  })

  test('at scheduledMax, callers are refused and follow-ups are not', async () => {
    const script = await ScriptApp.start('sqlite', { scheduledMax: 2 })
    await script.submit({
      tag: 'a',
      send: [
        { tag: 'b', afterMs: 1, many: { count: 3, afterMs: 1 } },
        { tag: 'c', afterMs: 2 },
      ],
    })
    expect(await codeOf(script.submit({ tag: 'refused' }))).toBe('queue-full')
    expect(await script.tagsAfter(2)).toHaveLength(6)
    expect((await script.submit({ tag: 'accepted' })).status).toBe('committed')
  })

  test('follow-ups beyond keyParkedMax wait in order, and hold up no other key', async () => {
    const script = await ScriptApp.start('sqlite', { keyParkedMax: 2, waitingCommandsMax: 10, batchCommandsMax: 2 })
    const send = Array.from({ length: 30 }, (_, index) => ({ tag: `f${index}`, afterMs: 1 }))
    await script.submit({
      tag: 'a',
      send: [{ to: 'blocking', tag: 'blocker', afterMs: 1 }, ...send, { tag: 'free', key: 'other', afterMs: 2 }],
    })
    script.throwing.add('blocker')
    const { position } = await script.submit({ tag: 'blocker' }, 'blocking')
    expect(await script.tagsAfter(minute)).toEqual(['a', 'free'])
    await script.submit({ tag: 'b', key: 'other', send: [{ tag: 'last', afterMs: 1 }] })
    // The next command blocks the key again. The key is then below its limit, but 'last' must not overtake the postponed follow-ups.
    await script.app.deadLetters.drop(position)
    await script.clock.advance(0)
    await script.clock.advance(1)
    await script.app.deadLetters.drop((await script.app.deadLetters.list())[0]?.position as number)
    expect((await script.tagsAfter(0)).filter((tag) => /^f\d|last/.test(tag))).toEqual([...send.map(({ tag }) => tag), 'last'])
  })

  test('at deadLettersMax, the follow-ups of the failing command wait', async () => {
    const script = await ScriptApp.start('sqlite', { deadLettersMax: 2, batchCommandsMax: 2 })
    script.throwing.add('bad')
    await script.submit({ tag: 'a', send: Array.from({ length: 20 }, (_, index) => ({ tag: 'bad', key: `${index}`, afterMs: index })) })
    await script.clock.advance(minute)
    expect((await script.app.status()).counts).toMatchObject({ dead: 2, followUps: 18 })
    script.throwing.clear()
    await script.app.link.operations.redriveMany(await script.app.deadLetters.list())
    expect(await script.tagsAfter(0)).toHaveLength(21)
  })

  test('timers and follow-ups without a delay take turns, even one at a time', async () => {
    const script = await ScriptApp.start('sqlite', { batchCommandsMax: 2 })
    await script.submit({ tag: 'a', send: Array(5).fill({ tag: 'timer', afterMs: 1 }) })
    await inOneBatch(script, () => {
      script.time += 1
      return [script.submit({ tag: 'b', send: Array(5).fill({ tag: 'now' }) })]
    })
    expect((await script.tagsAfter(0)).join(' ')).toMatch(/(now timer ){3}/)
  })

  test('due follow-ups wait while home is full', async () => {
    const script = await ScriptApp.start('sqlite', { waitingCommandsMax: 1, batchCommandsMax: 2 })
    await script.submit({ tag: 'a', send: ['b', 'c', 'd'].map((tag) => ({ tag, afterMs: 1 })) })
    script.throwing.add('blocker')
    const { position } = await script.submit({ tag: 'blocker' }, 'blocking')
    await script.clock.advance(1)
    expect((await script.app.status()).counts).toMatchObject({ waiting: 1, followUps: 2 })
    expect((await script.app.link.operations.vitals())?.owner?.followUps).toMatchObject({ stored: 2, due: 2 })
    await script.app.deadLetters.drop(position)
    expect(await script.tagsAfter(0)).toEqual(['a', 'b', 'c', 'd'])
  })
})

describe('a change of the app', () => {
  test('300 follow-ups of a removed command do not hold up a good one, and become dead letters after an hour', async () => {
    const script = await ScriptApp.start()
    const notices = collectEvents('headrace:notice')
    await script.submit({ tag: 'gone', many: { count: 300, afterMs: 1 } })
    await script.submit({ tag: 'a', send: [{ to: 'tables', tag: 'good', afterMs: 2 }] })
    await script.restart({ without: ['internal'] })
    expect(notices.map(({ message }) => message)).toEqual([expect.stringContaining("300 follow-ups of 'internal'")])
    expect(await script.tagsAfter(2)).toEqual(['gone', 'a', 'good'])
    await script.clock.advance(hour - minute)
    expect((await script.app.status()).counts.dead).toBe(0)
    await script.clock.advance(2 * minute)
    const letters = await script.app.deadLetters.list({ limit: 300 })
    expect(letters.map(({ code }) => code)).toEqual(Array(300).fill('command-unknown'))

    await script.restart()
    await script.app.link.operations.redriveMany(letters)
    expect(await script.tagsAfter(0)).toHaveLength(303)
    expect((await script.app.status()).counts).toMatchObject({ dead: 0, followUps: 0, waiting: 0 })
  })

  test.each([
    ['lacks the command', { without: ['internal'] }],
    ['refuses the input', { internalInput: z.object({ other: z.string() }) }],
  ])('after a version that %s, the next version applies the follow-ups at once and in order', async (_, older) => {
    const script = await ScriptApp.start()
    await script.submit({ tag: 'a', send: [3, 1, 2].map((afterMs) => ({ tag: `${afterMs}`, afterMs })) })
    await script.restart(older)
    expect(await script.tagsAfter(30 * minute)).toEqual(['a'])
    await script.restart()
    expect(await script.tagsAfter(0)).toEqual(['a', '1', '2', '3'])
  })
})

test('after a crash, a refused follow-up is postponed as usual: it blocks no key, and can be cancelled', async () => {
  const script = await ScriptApp.start()
  await script.submit({
    tag: 'a',
    send: [
      { tag: 'refused', name: 'n', afterMs: 1 },
      { to: 'tables', tag: 'good', afterMs: 1 },
    ],
  })
  script.time += 1
  await script.crash({ internalInput: z.object({ other: z.string() }), internalPerforms: true })
  expect(await script.tagsAfter(0)).toEqual(['a', 'good'])
  await script.submit({ tag: 'cancel', cancel: ['n'] })
  expect(await script.stored()).toBe(0)
})

test('a redriven follow-up has its own key, also after a crash', async () => {
  const script = await ScriptApp.start('sqlite', { without: ['performing'] })
  await script.submit({ tag: 'a', send: [{ tag: 'b', key: 'seat', afterMs: 1 }] })
  await script.restart({ without: ['internal'] })
  await script.clock.advance(2 * hour)
  await script.crash()
  const batches = collectEvents('headrace:batch')
  await script.app.deadLetters.redrive((await script.app.deadLetters.list())[0]?.position as number)
  await script.clock.advance(0)
  expect(batches.flatMap(({ outcomes }) => [...outcomes.keys()].map(({ entry }) => entry.key))).toEqual(['seat'])
})

test('a schema that fails once, when a follow-up is due, does not change the order of a key', async () => {
  let isDown = false
  const internalInput = z.looseObject({ tag: z.string() }).refine(async ({ tag }) => {
    if (!isDown || tag !== 'first') return true
    isDown = false
    throw new Error('The service is down.')
  })
  const script = await ScriptApp.start('sqlite', { internalInput })
  await script.submit({ tag: 'a', send: ['first', 'second'].map((tag) => ({ tag, afterMs: 1 })) })
  isDown = true
  expect(await script.tagsAfter(1)).toEqual(['a', 'first', 'second'])
})

describe('an internal command', () => {
  test('is unknown to callers, and is missing from the descriptions of the app', async () => {
    const { app } = await ScriptApp.start()
    for (const name of ['internal', 'performing']) {
      expect(await codeOf(sendCommand(app, name, { tag: 'a' }).outcome)).toBe('command-unknown')
      expect(await codeOf(stateOf(app, name, 'id'))).toBe('command-unknown')
      await expect(app.submit(app.definition.commands.get(name) as never, { tag: 'a' } as never)).rejects.toThrow('followUp()')
      await expect(sendCommand(app, `${name}s`, {}).outcome).rejects.not.toThrow('did you mean')
      expect((await app.link.describe()).commands).not.toContain(name)
      expect(JSON.stringify(describeApp(app.definition, ''))).not.toContain(`/commands/${name}`)
    }
  })

  test('cannot be sent through the queue in front of the app, where follow-ups work as usual', async () => {
    const file = join(temporaryFolder(), 'queue.sqlite')
    const script = await ScriptApp.start('sqlite', { queue: sqliteQueue({ file }), queuePartitions: 1 })
    const client = sqliteQueue({ file })
    afterTest(() => client.close())
    const topic = await client.declare({ name: 'script.commands', partitions: 1, groups: ['apply'], messagesMax: 2_000_000 })
    const message = (id: string, type: string, step: Step) => ({
      ...{ partition: 0, key: 'k', id, headers: { type, id: step.tag } },
      ...{ body: JSON.stringify(step), publishedAt: Date.now(), availableAt: null },
    })
    // This is the message id that Headrace gives to a command that it has accepted.
    const acceptedId = digestOf(`internal/default/forged\n${digestOfJson({ tag: 'forged' })}`)
    await topic.append([message('1', 'internal', { tag: 'foreign' }), message(acceptedId, 'internal', { tag: 'forged' })])
    await script.submit({
      tag: 'a',
      send: [
        { tag: 'b', afterMs: 1 },
        { to: 'performing', tag: 'c', afterMs: 2 },
      ],
    })
    expect(await script.tagsAfter(2)).toEqual(['a', 'b', 'c'])
    expect(await script.app.deadLetters.list()).toMatchObject([{ code: 'command-unknown', input: '{"tag":"forged"}' }])
    await expect.poll(() => topic.deadLetters({ group: 'apply', limit: 10 })).toMatchObject([{ message: { id: '1' } }])
  })
})
