/** Calls the attention routes and the doctor of a server in a test, as the console does. */
import Fastify from 'fastify'
import { expect, vi } from 'vitest'
import { afterTest } from '../../apps.ts'
import type {
  AttentionAction,
  AttentionGroup,
  AttentionItem,
  AttentionKind,
  AttentionResult,
} from '../../../../src/std/attention-contract.ts'
import type { Link } from '../../../../src/link/contract.ts'
import type { Finding, Report } from '../../../../src/link/doctor-report-contract.ts'
import { adminRoutes } from '../../../../src/edge/routes/admin.ts'

export const token = 'a-token-of-some-length'
export const patiently = { timeout: 30_000 }

export async function serveAttention(link: Link): Promise<ReturnType<typeof attentionClient>> {
  const server = Fastify()
  afterTest(() => server.close())
  await server.register(adminRoutes, { link, token, prefix: '/admin' })
  return attentionClient(await server.listen({ port: 0, host: '127.0.0.1' }))
}

export function attentionClient(url: string) {
  const send = (path: string, body?: unknown): Promise<Response> =>
    fetch(`${url}/admin/${path}`, {
      headers: { 'authorization': `Bearer ${token}`, 'content-type': 'application/json' },
      ...(body === undefined ? {} : { method: 'POST', body: JSON.stringify(body) }),
    })
  const groups = async (limit = 50): Promise<AttentionGroup[]> =>
    ((await (await send(`attention?limit=${limit}`)).json()) as { groups: AttentionGroup[] }).groups
  const group = async (kind: AttentionKind, limit?: number): Promise<AttentionGroup> =>
    (await groups(limit)).find((each) => each.kind === kind) as AttentionGroup
  return {
    send,
    groups,
    group,
    /** Waits until exactly this many items of a kind are listed, and returns them. */
    items: (kind: AttentionKind, total: number): Promise<readonly AttentionItem[]> =>
      vi.waitFor(async () => {
        const found = await group(kind, 1_000)
        expect({ ...found, items: found.items.length }).toEqual({ kind, total, items: total, isComplete: true, errors: [] })
        return found.items
      }, patiently),
    /** Returns how the action ended for each item. */
    async act(kind: AttentionKind, action: AttentionAction, items: readonly Pick<AttentionItem, 'ref'>[]): Promise<string[]> {
      const response = await send('attention', { kind, action, refs: items.map(({ ref }) => ref) })
      return ((await response.json()) as { results: AttentionResult[] }).results.map(({ end }) => end)
    },
    /** Returns the doctor's findings that are not in order. */
    problems: async (): Promise<Finding[]> =>
      ((await (await send('doctor')).json()) as Report).findings.filter(({ level }) => level === 'error' || level === 'unknown'),
  }
}
