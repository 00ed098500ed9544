import { describe, expect, it } from 'vitest'
import type { RunRecord } from '../../../components/transaction/orchestrator/journal.ts'
import { journalLines } from './render-journal.ts'

const call = (branch: string, operation: string, attempt: number): RunRecord => ({ kind: 'call', branch, operation, attempt })
const done = (branch: string, operation: string, result?: unknown): RunRecord => ({ kind: 'done', branch, operation, result })
const error = (branch: string, operation: string, code: string) => ({ branch, operation, code, message: code })

const render = (records: readonly RunRecord[]): string[] =>
  journalLines(records).map(({ number, step, operation, attempts, end }) =>
    [number, step, operation, attempts?.join('–') ?? '', end].filter((word) => word !== '').join(' '),
  )

describe('the lines of a journal', () => {
  it('combine the attempts of a call into one line, even if several calls ran concurrently', () => {
    expect(
      render([
        call('flight', 'do', 1),
        done('flight', 'do', 'f1'),
        call('hotel', 'do', 1),
        call('car', 'do', 1),
        call('hotel', 'do', 2),
        { kind: 'failed', branch: 'hotel', operation: 'do', error: error('hotel', 'do', 'full'), certain: false },
        done('car', 'do'),
        { kind: 'decided', decision: 'back', error: error('hotel', 'do', 'full') },
      ]),
    ).toEqual(['1 flight do 1–1 done', '3 hotel do 1–2 failed', '4 car do 1–1 done', '8 back'])
  })

  it('show that a run was parked, and list the attempts after a redrive separately', () => {
    const lines = [
      call('flight', 'undo', 1),
      call('flight', 'undo', 2),
      { kind: 'parked', error: error('flight', 'undo', 'away') },
      { kind: 'redriven', at: 5 },
      call('flight', 'undo', 3),
    ] as const satisfies readonly RunRecord[]
    expect(render(lines)).toEqual(['1 flight undo 1–2 failed', '3 parked', '4 redriven', '5 flight undo 3–3 open'])
    expect(journalLines(lines)[2]).toMatchObject({ at: 5 })
  })

  it('distinguish a refusal, which changed nothing, from a failure, which may have had an effect', () => {
    const refused = { kind: 'failed', branch: 'a', operation: 'do', error: error('a', 'do', 'no'), certain: true } as const
    expect(journalLines([call('a', 'do', 1), refused])).toMatchObject([{ end: 'refused', error: { code: 'no' } }])
  })
})
