import { describe, expect, it } from 'vitest'
import { codeOf, errorOf, type NotesOptions, createNotesApp, startForTest } from '../../../test/support/apps.ts'

/** Starts an app that allows two dead letters. Its note commands fail if their value is negative. */
async function open(options: NotesOptions = {}) {
  const n = createNotesApp({ deadLettersMax: 2, retries: 0, does: ({ value }) => (value < 0 ? 'throw' : 'accept'), ...options })
  await startForTest(n.app)
  return { ...n, send: (value: number) => n.app.submit(n.run, { key: 'a', value }) }
}

describe('at deadLettersMax', () => {
  it('accepted commands still become dead letters, and only new commands with the failing name are refused', async () => {
    const n = await open()
    const release = await n.hold()
    const sent = [-1, -2, -3, -4].map(n.send)
    await release()
    expect((await Promise.all(sent)).map(({ status }) => status)).toEqual(Array(4).fill('failed'))
    expect(await errorOf(n.send(1))).toMatchObject({ code: 'queue-full', message: expect.stringContaining('There are 4 dead letters') })
    expect(await n.app.submit(n.batch, { key: 'a', value: 1 })).toMatchObject({ status: 'committed' })
  })

  it.each(['drop', 'redrive'] as const)('a %s frees capacity for new commands', async (how) => {
    let fails = true
    const n = await open({ does: () => (fails ? 'throw' : 'accept') })
    const { position } = await n.send(1)
    await n.send(2)
    fails = false
    expect(await codeOf(n.send(3))).toBe('queue-full')
    await n.app.deadLetters[how](position)
    expect(await n.send(3)).toMatchObject({ status: 'committed' })
  })

  it('a restarted app refuses nothing until a command fails again', async () => {
    const first = await open()
    for (const value of [-1, -2]) await first.send(value)
    await first.app.stop()
    const n = await open({ dataDir: first.dataDir })
    expect(await n.send(1)).toMatchObject({ status: 'committed' })
    await n.send(-3)
    expect(await codeOf(n.send(2))).toBe('queue-full')
  })
})

it('warns when half of deadLettersMax is used', async () => {
  const n = await open()
  await n.send(-1)
  expect(await n.app.link.operations.troubles()).toContainEqual(expect.objectContaining({ check: 'room-letters', level: 'warn' }))
})
