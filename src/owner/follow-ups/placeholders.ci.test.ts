/** Tests the order of a key whose follow-up fails before its `run`. The command 'performing' has `onDeadLetter: 'block'`. */
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { expect, test } from 'vitest'
import type { AnyCommand } from '../../entries/index.ts'
import { forHomes, type HomeKind, hour, ScriptApp, type Version } from '../../../test/support/owner/follow-ups/script-app.ts'

const version = { performOptions: { attempts: 2 } }
const down = () => Promise.reject(new Error('down'))
const enqueue = (script: ScriptApp, tag: string) => script.app.enqueue(script.app.definition.commands.get('tables') as AnyCommand, { tag })

/** Returns an app in which a charge has used its attempts, and the command 'ship' waits behind it. */
async function blockedByCharge(home: HomeKind = 'sqlite', options: Version = version): Promise<ScriptApp> {
  const script = await ScriptApp.start(home, options)
  script.perform = down
  await script.submit({ tag: 'pay', send: [{ to: 'performing', tag: 'charge' }] })
  await script.clock.advance(hour)
  await enqueue(script, 'ship')
  return script
}

const deletePlaceholder = 'delete from headrace_command where position = (select min(position) from headrace_command)'

async function changeStopped(script: ScriptApp, sql: string): Promise<void> {
  await script.app.stop()
  const file = new DatabaseSync(join(script.dataDir, 'shop.sqlite'))
  file.exec(sql)
  file.close()
}

async function expectNothingLeft(script: ScriptApp): Promise<void> {
  expect((await script.app.status()).counts).toMatchObject({ dead: 0, followUps: 0, waiting: 0, blockedKeys: 0 })
}

forHomes(['sqlite', 'postgres'], (home) => {
  test('the key stays blocked until a redriven call has succeeded, through restarts and a second dead letter', async () => {
    const script = await blockedByCharge(home)
    const letter = { key: 'k', blocks: true, code: 'perform-failed', message: 'down', attempts: 2 }
    for (let round = 0; round < 2; round++) {
      expect(await script.tagsAfter(0)).toEqual(['pay'])
      expect(await script.app.deadLetters.list()).toMatchObject([letter])
      await script.redriveAll()
      expect(await script.app.deadLetters.list()).toEqual([])
      await script.restart(version)
      if (round === 1) script.perform = () => 'paid'
      await script.clock.advance(hour)
    }
    expect(await script.rows()).toMatchObject([{ tag: 'pay' }, { tag: 'charge', performed: '"paid"' }, { tag: 'ship' }])
    await expectNothingLeft(script)
  })

  test('dropping the dead letter frees the key', async () => {
    const script = await blockedByCharge(home)
    await script.app.deadLetters.drop((await script.app.deadLetters.list())[0]?.position as number)
    expect(await script.tagsAfter(0)).toEqual(['pay', 'ship'])
    await expectNothingLeft(script)
  })
})

test('the key continues as soon as the call has succeeded', async () => {
  const script = await blockedByCharge('sqlite', { ...version, retryMaxMs: hour })
  script.perform = () => script.gates.pass('call')
  await script.app.deadLetters.redrive((await script.app.deadLetters.list())[0]?.position as number)
  await script.gates.reached('call')
  await script.submit({ tag: 'other', key: 'other' })
  script.gates.open('call')
  expect(await script.tagsAfter(0)).toEqual(['pay', 'charge', 'ship', 'other'])
})

test('a second failed follow-up of the key waits for its turn', async () => {
  const script = await blockedByCharge()
  await script.submit({ tag: 'pay 2', key: 'other', send: [{ to: 'performing', tag: 'charge 2' }] })
  await script.clock.advance(hour)
  script.perform = () => null
  for (const tag of ['charge', 'charge 2']) {
    expect(await script.app.deadLetters.list()).toMatchObject([{ input: expect.stringContaining(`"${tag}"`) }])
    await script.redriveAll()
  }
  expect(await script.tagsAfter(0)).toEqual(['pay', 'charge', 'ship', 'pay 2', 'charge 2'])
  await expectNothingLeft(script)
})

test('a version that has gained onPerformFailed runs it at the old place', async () => {
  const script = await blockedByCharge()
  await script.restart({ ...version, handlesFailure: true })
  await script.redriveAll()
  expect(await script.tagsAfter(hour)).toEqual(['pay', 'charge', 'ship'])
  await expectNothingLeft(script)
})

test.each([
  {
    lost: 'placeholder',
    sql: deletePlaceholder,
    tags: ['pay', 'ship', 'charge'],
  },
  { lost: 'row', sql: 'delete from headrace_follow_up', tags: ['pay', 'ship'] },
])('nothing is stuck if the stored data lacks the $lost', async ({ sql, tags }) => {
  const script = await blockedByCharge()
  await script.redriveAll()
  await changeStopped(script, sql)
  script.perform = () => 'paid'
  await script.restart(version)
  expect(await script.tagsAfter(hour)).toEqual(tags)
  await expectNothingLeft(script)
})

test('an operator can give up a follow-up that has lost its placeholder', async () => {
  const script = await blockedByCharge()
  await script.redriveAll()
  await changeStopped(script, deletePlaceholder)
  await script.restart({ ...version, handlesFailure: true })
  await script.app.followUps.giveUp({ number: (await script.app.followUps.list()).followUps[0]?.number as number })
  expect(await script.tagsAfter(0)).toContain('charge')
  await expectNothingLeft(script)
})
