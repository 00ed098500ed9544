/** Keeps home-made words out of file names, identifiers, comments and test names. Each failure names the standard term. */
import { expect, test } from 'vitest'
import { filesOf } from './tree.ts'

/** Each pattern matches one word of a name. */
const retiredWords: Readonly<Record<string, string>> = {
  'signs?': 'heartbeat',
  'troubles?': 'problem',
  'room': 'capacity',
  'tenure': 'ownership',
  'reign': 'term',
  'fitness': 'eligibility',
  'crowd(ed)?': 'overload',
  'obeys?': 'run as a child process',
  'insist(s|ence)?': 'retry',
  'tries': 'attempts',
  'patience': 'timeout',
  'hopeless': 'permanent',
  'strays?': 'unhandled rejection',
  'door': 'authentication',
  'strangers?': 'untrusted client',
  'verbs?': 'database method',
  'looks?': 'poll, probe or inspection',
  'vitals': 'health metrics',
  'impairment': 'write health',
  'checkup': 'health probe',
  'answer(s|ed)?': 'response or result',
  'tells?|told': 'report or notify',
  'hears?|heard': 'receive',
}

/** A release has exported, stored, printed or transmitted these names, so they cannot change. */
const releasedNames = new Set(
  `ownerSign trouble troubles troubleMs headrace_log_trouble_seconds vitals room checkRoom hitRatioOfRoom Tries tries tellsGaps
   answer answers answered answering answerBytesMax HttpAnswer LockAnswer LeaseAnswer FillAnswer`.split(/\s+/),
)
/** These names use a word in its ordinary sense: the sign of a number, signing in, and a lookup. */
const ordinaryName = /^[sS]ign$|[sS]ign-?[iI]n|[lL]ooks?Up/

/** Prose may use words such as "tries" and "looks" in their ordinary sense, so this list is shorter. */
const retiredPhrases =
  /\b(?:signs? of life|troubles?|tenure|reign|crowd|obeys?|insists?|hopeless|strays?|door|strangers?|verbs?|vitals|short way|ma[dk]es? old|(?:stood|stands?) still)\b/i

const files = ['src', 'test', 'bench', 'scripts']
  .flatMap(filesOf)
  .filter(({ name }) => /\.(?:tsx?|mjs)$/.test(name) && !/^test\/(?:compatibility\/\d|structure\/vocabulary)/.test(name))

const patterns = Object.entries(retiredWords).map(([word, term]) => [new RegExp(`^(?:${word})$`, 'i'), term] as const)
const commentOrString =
  /\/\*[\s\S]*?\*\/|\/\/.*|'(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*"|`(?:[^`\\]|\\.)*`|(?<=[(,=] ?)\/(?:[^/\\\n]|\\.)+\//g

/** Returns the standard term for the first retired word in a name. */
function replacementIn(name: string): string | undefined {
  const words = name.match(/[A-Z]?[a-z]+/g) ?? []
  return patterns.find(([pattern]) => words.some((word) => pattern.test(word)))?.[1]
}

test('no file name has a retired word', () => {
  const found = files.flatMap(({ name }) => {
    const term = ordinaryName.test(name) ? undefined : replacementIn(name)
    return term === undefined ? [] : [`${name}: say ${term}`]
  })
  expect(found).toEqual([])
})

test('no identifier in src has a retired word, unless a release fixed the name', () => {
  const fileOf = new Map<string, string>()
  for (const { name, text } of files.filter((file) => file.name.startsWith('src/'))) {
    const code = text.replace(commentOrString, ' ')
    for (const identifier of code.match(/[A-Za-z]\w+/g) ?? []) if (!releasedNames.has(identifier)) fileOf.set(identifier, name)
    // A released name is a property or a type. A variable or a private member can always have a standard name.
    for (const declaration of code.match(/(?:\bconst |\blet |#)\w+/g) ?? []) fileOf.set(declaration.replace(/^\w+ /, ''), name)
  }
  expect(fileOf.size).toBeGreaterThan(10_000)
  const found = [...fileOf].flatMap(([identifier, file]) => {
    const term = ordinaryName.test(identifier) ? undefined : replacementIn(identifier)
    return term === undefined ? [] : [`${identifier} in ${file}: say ${term}`]
  })
  expect(found).toEqual([])
})

test('no comment or test name has a retired word, except in a quoted name', () => {
  const prose = /^\s*(?:\/?\*|\/\/).*|(?<=\b(?:it|test|describe)\(['"`]).*/gm
  const found = files.flatMap(({ name, text }) =>
    (text.match(prose) ?? [])
      .filter((line) => retiredPhrases.test(line) && retiredPhrases.test(line.replace(/`[^`]*`|'\w+'/g, '')))
      .map((line) => `${name}: ${line.trim()}`),
  )
  expect(found).toEqual([])
})
