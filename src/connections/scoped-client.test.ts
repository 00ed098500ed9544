import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { captureWarnings } from '../../test/support/warnings.ts'
import { lend, mysqlMethods, postgresMethods } from './scoped-client.ts'

const closed = expect.objectContaining({ code: 'transaction-closed' })

/** Answers what it has sent. */
class Client {
  readonly sent: unknown[] = []
  query = async (...given: unknown[]): Promise<unknown> => this.sent.push(given[0])
  prepare = async (text: string) => ({ execute: () => this.query(text), close: () => this.sent.push('close') })
  escape = (text: string): string => `'${text}'`
  release = (): unknown => this.sent.push('release')
  close = this.release
}
const methods = { sends: new Set(['query', 'prepare', 'execute']), givesBack: new Set(['release', 'close']) }

describe('a client that is lent', () => {
  it('sends while its function runs, and refuses as a driver does afterwards', async () => {
    const client = new Client()
    const [kept, statement] = await lend(client, methods, async (lent) => {
      await lent.query('first')
      const prepared = await lent.prepare('second')
      await prepared.execute()
      return [lent, prepared] as const
    })
    await expect(kept.query('late')).rejects.toEqual(closed)
    await expect(statement.execute()).rejects.toEqual(closed)
    expect(await new Promise((resolve) => void kept.query('late', resolve))).toEqual(closed)
    // Such as a cursor or a stream.
    const query = new pg.Query('late')
    const told = new Promise((resolve) => query.on('error', resolve))
    expect(kept.query(query)).toBe(query)
    expect(await told).toEqual(closed)
    expect(kept.escape('a')).toBe("'a'")
    expect(client.sent).toEqual(['first', 'second'])
  })

  it('refuses as soon as its transaction is over', async () => {
    const client = new Client()
    const run = (lent: Client): Promise<unknown> => lent.query('commit').then(() => lent.query('late'))
    await expect(lend(client, methods, run, () => client.sent.includes('commit'))).rejects.toEqual(closed)
    expect(client.sent).toEqual(['commit'])
  })

  it('is given back by its lender alone', async () => {
    const client = new Client()
    const kept = await lend(client, methods, async (lent) => {
      const prepared = await lent.prepare('insert')
      prepared.close()
      lent.release()
      await lent.query('select')
      return lent
    })
    kept.release()
    kept.close()
    expect(client.sent).toEqual(['close', 'select'])
  })

  it('is not closed by code that goes on: somebody else has it', async () => {
    const closing: string[] = []
    const client = { end: () => closing.push('end'), destroy: () => closing.push('destroy') }
    const [ours, theirs] = [
      await lend(client, postgresMethods, async (lent) => lent),
      await lend(client, mysqlMethods, async (lent) => lent),
    ]
    await expect(ours.end()).rejects.toEqual(closed)
    await expect(theirs.destroy()).rejects.toEqual(closed)
    expect(closing).toEqual([])
  })

  it('tells once of refusals that nobody hears, and the process goes on', async () => {
    const warnings = captureWarnings(/its transaction has ended/)
    const late = (): Promise<Client> => lend(new Client(), methods, async (lent) => lent)
    const [heard, unheard] = [await late(), await late()]
    await expect(heard.query('awaited')).rejects.toEqual(closed)
    await Promise.allSettled([heard.query('one'), heard.query('of several')])
    heard.query('caught').catch(() => {})
    void unheard.query('forgotten')
    void unheard.query('forgotten, too')
    await expect.poll(() => warnings, { interval: 1 }).not.toEqual([])
    await new Promise(setImmediate)
    expect(warnings).toHaveLength(1)
    expect(process.emitWarning).toHaveBeenCalledWith(closed)
  })
})
