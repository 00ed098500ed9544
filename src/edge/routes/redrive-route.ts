/**
 * The admin route that redrives many dead letters in one commit: one step of `headrace dlq redrive --all`.
 *
 *   POST /admin/dead-letters/redrive    { "letters": [{ "position": 17, "diedAt": 1700000000000 }, …] }
 *
 * It names letters, and takes no filter: a node of another version cannot understand less of the request than was meant.
 */
import type { FastifyPluginAsync } from 'fastify'
import type { Link, ListedLetter, RedriveStep } from '../../link/contract.ts'
import { passOn } from '../../link/forward.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseJson } from '../../std/json/json-input.ts'
import { fieldOf } from '../../std/errors/thrown.ts'

const lettersMax = 1_000
const bodyBytesMax = 256 * 1024

export const redriveRoute: FastifyPluginAsync<{ readonly link: Link }> = async (fastify, { link }) => {
  const { operations } = passOn(() => link)
  fastify.removeAllContentTypeParsers()
  fastify.addContentTypeParser('application/json', { parseAs: 'string', bodyLimit: bodyBytesMax }, (_request, body, done) =>
    done(null, body),
  )
  fastify.post<{ Body: string | undefined }>('/dead-letters/redrive', async ({ body }): Promise<RedriveStep> => {
    if (body === undefined) throw new HeadraceError('body-missing')
    return operations.redriveMany(lettersIn(parseJson(body, { name: 'The body' }))).catch((error: unknown) => {
      // An owner takes the name of an operation that it does not know for garbage.
      if (!HeadraceError.is(error) || error.code !== 'link-broken' || !error.message.includes('redriveMany')) throw error
      throw new HeadraceError('route-unknown', 'The owner runs an earlier release, which redrives one dead letter at a time.')
    })
  })
}

function lettersIn(body: unknown): ListedLetter[] {
  const given = fieldOf(body, 'letters')
  const invalid = (): HeadraceError =>
    new HeadraceError(
      'parameter-invalid',
      `letters must be a list of up to ${lettersMax} dead letters in order of position, each with position and diedAt as they were listed.`,
    )
  if (!Array.isArray(given) || given.length > lettersMax) throw invalid()
  let before = Number.NEGATIVE_INFINITY
  return given.map((each: unknown) => {
    const [position, diedAt] = [fieldOf(each, 'position'), fieldOf(each, 'diedAt')]
    if (typeof position !== 'number' || !Number.isSafeInteger(position) || position <= before || typeof diedAt !== 'number') throw invalid()
    before = position
    return { position, diedAt, frees: fieldOf(each, 'frees') === true }
  })
}
