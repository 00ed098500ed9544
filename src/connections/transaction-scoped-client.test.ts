import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { captureWarnings } from '../../test/support/warnings.ts'
import { withScopedClient, mysqlMethods, postgresMethods } from './transaction-scoped-client.ts'

const closed = expect.objectContaining({ code: 'transaction-closed' })

/** A fake database client that records its calls in `sent`. */
class Client {
  readonly sent: unknown[] = []
  query = async (...args: unknown[]): Promise<unknown> => this.sent.push(args[0])
  prepare = async (text: string) => ({ execute: () => this.query(text), close: () => this.sent.push('close') })
  escape = (text: string): string => `'${text}'`
  release = (): unknown => this.sent.push('release')
  close = this.release
}
const methods = { sends: new Set(['query', 'prepare', 'execute']), releases: new Set(['release', 'close']) }

describe('a scoped client', () => {
  it('sends queries while its callback runs, and afterwards fails them the way the driver reports errors', async () => {
    const client = new Client()
    const [escapedClient, statement] = await withScopedClient(client, methods, async (lent) => {
      await lent.query('first')
      const prepared = await lent.prepare('second')
      await prepared.execute()
      return [lent, prepared] as const
    })
    await expect(escapedClient.query('late')).rejects.toEqual(closed)
    await expect(statement.execute()).rejects.toEqual(closed)
    expect(await new Promise((resolve) => void escapedClient.query('late', resolve))).toEqual(closed)
    // A query can also be an object that reports errors as events, such as a cursor or a stream.
    const query = new pg.Query('late')
    const reported = new Promise((resolve) => query.on('error', resolve))
    expect(escapedClient.query(query)).toBe(query)
    expect(await reported).toEqual(closed)
    expect(escapedClient.escape('a')).toBe("'a'")
    expect(client.sent).toEqual(['first', 'second'])
  })

  it('refuses queries as soon as its transaction has ended', async () => {
    const client = new Client()
    const run = (lent: Client): Promise<unknown> => lent.query('commit').then(() => lent.query('late'))
    await expect(withScopedClient(client, methods, run, () => client.sent.includes('commit'))).rejects.toEqual(closed)
    expect(client.sent).toEqual(['commit'])
  })

  it('ignores release() and close(), because only the code that lent the client may release it', async () => {
    const client = new Client()
    const escapedClient = await withScopedClient(client, methods, async (lent) => {
      const prepared = await lent.prepare('insert')
      prepared.close()
      lent.release()
      await lent.query('select')
      return lent
    })
    escapedClient.release()
    escapedClient.close()
    expect(client.sent).toEqual(['close', 'select'])
  })

  it('cannot be closed after its callback has finished, because other code may be using the connection', async () => {
    const closing: string[] = []
    const client = { end: () => closing.push('end'), destroy: () => closing.push('destroy') }
    const [ours, theirs] = [
      await withScopedClient(client, postgresMethods, async (lent) => lent),
      await withScopedClient(client, mysqlMethods, async (lent) => lent),
    ]
    await expect(ours.end()).rejects.toEqual(closed)
    await expect(theirs.destroy()).rejects.toEqual(closed)
    expect(closing).toEqual([])
  })

  it('emits one warning for refused calls that are not awaited, and does not crash the process', async () => {
    const warnings = captureWarnings(/its transaction has ended/)
    const late = (): Promise<Client> => withScopedClient(new Client(), methods, async (lent) => lent)
    const [handled, unhandled] = [await late(), await late()]
    await expect(handled.query('awaited')).rejects.toEqual(closed)
    await Promise.allSettled([handled.query('one'), handled.query('of several')])
    handled.query('caught').catch(() => {})
    void unhandled.query('forgotten')
    void unhandled.query('forgotten, too')
    await expect.poll(() => warnings, { interval: 1 }).not.toEqual([])
    await new Promise(setImmediate)
    expect(warnings).toHaveLength(1)
    expect(process.emitWarning).toHaveBeenCalledWith(closed)
  })
})
