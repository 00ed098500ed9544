/**
 * The admin route that redrives many dead letters in one commit. `headrace dlq redrive --all` calls it once for each
 * page of dead letters.
 *
 *   POST /admin/dead-letters/redrive    { "letters": [{ "position": 17, "diedAt": 1700000000000 }, …] }
 *
 * The request lists the dead letters explicitly and has no filter, because a node of another version might understand
 * only part of a filter.
 */
import type { FastifyPluginAsync } from 'fastify'
import type { ListedDeadLetter, RedrivePage } from '../../link/contract.ts'
import type { DeadLetterInspection } from '../../operate/dead-letters/inspect.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseJsonBody, receiveJsonAsText } from './json-bodies.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'

const deadLettersMax = 1_000
const bodyBytesMax = 256 * 1024

export const redriveRoute: FastifyPluginAsync<{ readonly deadLetters: DeadLetterInspection }> = async (fastify, { deadLetters }) => {
  receiveJsonAsText(fastify, bodyBytesMax)
  fastify.post<{ Body: string | undefined }>('/dead-letters/redrive', async ({ body }): Promise<RedrivePage> => {
    return deadLetters.redriveMany(parseDeadLetters(parseJsonBody(body)))
  })
}

function parseDeadLetters(body: unknown): ListedDeadLetter[] {
  const list = fieldOf(body, 'letters')
  const invalid = (): HeadraceError =>
    new HeadraceError(
      'parameter-invalid',
      `letters must be a list of up to ${deadLettersMax} dead letters in order of position, each with position and diedAt as they were listed.`,
    )
  if (!Array.isArray(list) || list.length > deadLettersMax) throw invalid()
  let previousPosition = Number.NEGATIVE_INFINITY
  return list.map((each: unknown) => {
    const [position, diedAt] = [fieldOf(each, 'position'), fieldOf(each, 'diedAt')]
    if (typeof position !== 'number' || !Number.isSafeInteger(position) || position <= previousPosition || typeof diedAt !== 'number')
      throw invalid()
    previousPosition = position
    return { position, diedAt, frees: fieldOf(each, 'frees') === true }
  })
}
