/** What clients see of the app of `guarded.ts`, however the app is run. */
import { expect } from 'vitest'
import { createClient, watch } from '../../src/client/index.ts'
import { call } from '../http/fixture.ts'
import type { guardedApp } from './guarded.ts'
import { openStream } from './streams.ts'

export async function expectHidden(url: string): Promise<void> {
  for (const accept of ['application/json', 'text/event-stream'])
    for (const parameters of ['?name=a', '', '?name=a&isFromApp=true']) {
      const textOf = async (name: string) => (await call(`${url}/queries/${name}${parameters}`, { headers: { accept } })).text
      const unknown = await textOf('internal.got')
      expect(JSON.parse(unknown)).toMatchObject({ status: 404, detail: 'There is no query "internal.got"' })
      expect(await textOf('internal.get')).toBe(unknown.replace('internal.got', 'internal.get'))
    }
  for (const path of ['/', '/openapi.json']) {
    const { text } = await call(url + path)
    expect([text.includes('score.get'), text.includes('internal.get')]).toEqual([true, false])
  }
}

export async function expectGuarded(url: string): Promise<void> {
  const client = createClient<ReturnType<typeof guardedApp>['app']>({ urls: url })
  const rejection = { code: 'query-rejected', status: 422, problem: { reason: 'no-points', detail: 'a has no points.' } }
  const copied = async (points: number): Promise<void> => {
    await client.score.copy({ name: 'a' })
    await expect.poll(() => client.query.score.get({ name: 'copy' }), { interval: 10, timeout: 20_000 }).toEqual({ points })
  }
  await expect(client.query.score.get({ name: 'a' })).rejects.toMatchObject(rejection)
  await expect(watch(client.query.score.get, { name: 'a' }).next()).rejects.toMatchObject(rejection)
  await copied(-1)
  await client.score.set({ name: 'a', points: 7 })
  await copied(7)
  await expectHidden(url)
  const stream = await openStream(url, 'a')
  await client.score.set({ name: 'a', points: 0 })
  await expect.poll(() => [stream.points, stream.problem], { interval: 10, timeout: 20_000 }).toEqual([[7], 'query-rejected'])
}
