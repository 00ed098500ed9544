/**
 * Tests that the public functions, handlers and main methods have an example in their doc comments, and that every
 * ```ts block in a doc comment of `src` compiles.
 *
 * An example has no imports. It may use the values that the package exports, and the names
 * of `doc-examples-prelude.ts`. It is compiled as the body of an async function. The example of a handler is a member of
 * an object instead, and is compiled in that handler's *frame*.
 */
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import ts from 'typescript'
import { expect, onTestFinished, test } from 'vitest'
import { entriesOf, moduleOf, resolved } from '../compatibility/surface/declarations.ts'
import { root, type SourceFile, sources } from '../structure/tree.ts'

const memberOf = (object: string): string => `void ({ … } satisfies Partial<Handlers['${object}']>)`

/** The frame of each handler, in which `…` stands for the example. */
const frames: Readonly<Record<string, string>> = {
  'command.run': `command('a', { input: purchase, key: () => 1, tables: { stock, orders }, … })`,
  'command.perform': `command('a', { ...byOrder, tables: { orders }, … })`,
  'command.onPerformFailed': `command('a', { ...byOrder, tables: { orders }, perform() {}, run: () => accept(), … })`,
  'CommandOptions.key': memberOf('command'),
  'CommandOptions.invalidates': memberOf('command'),
  'BatchHandlers.load': memberOf('batch'),
  'BatchHandlers.decide': memberOf('batch'),
  'BatchHandlers.save': memberOf('batch'),
  'RunHandler.run': memberOf('sql'),
  'TableQueryDefinition.load': `query('a', { input: purchase, tables: { stock }, … })`,
  'QueryDefinition.load': memberOf('sqlQuery'),
  'QueryDefinition.key': memberOf('sqlQuery'),
  'AppDefinition.identify': `defineApp({ name: 'a', commands: [], … })`,
  'IdentifyOptions.check': memberOf('identify'),
  'ColumnOptions.toDatabase': memberOf('numberColumn'),
  'ColumnOptions.fromDatabase': memberOf('booleanColumn'),
  'ColumnOptions.default': memberOf('textColumn'),
  'ColumnOptions.onUpdate': memberOf('textColumn'),
  'TestAppOptions.migrate': memberOf('testApp'),
  'CreateServerOptions.register': memberOf('server'),
  'StepBase.do': memberOf('step'),
  'Step.undo': memberOf('step'),
  'TccParticipant.try': memberOf('tcc'),
  'TccParticipant.confirm': memberOf('tcc'),
  'TccParticipant.cancel': memberOf('tcc'),
  'ThreePhaseParticipant.canCommit': memberOf('threePhase'),
  'ThreePhaseParticipant.preCommit': memberOf('threePhase'),
  'ThreePhaseParticipant.doCommit': memberOf('threePhase'),
  'ThreePhaseParticipant.abort': memberOf('threePhase'),
  'ReceiveOptions.handlers': memberOf('receiver'),
  'ReceiveOptions.transaction': memberOf('receiver'),
  'HttpStepOptions.do': memberOf('httpStep'),
  'HttpStepOptions.undo': memberOf('httpStep'),
  'HttpFinalStepOptions.do': memberOf('httpFinalStep'),
  'HttpParticipantOptions.try': memberOf('httpParticipant'),
  'HttpParticipantOptions.confirm': memberOf('httpParticipant'),
  'HttpParticipantOptions.cancel': memberOf('httpParticipant'),
  'CoordinatorOptions.isRetired': memberOf('coordinator'),
  'ClientOptions.headers': memberOf('client'),
  'Serializer.write': memberOf('serializer'),
  'Serializer.read': memberOf('serializer'),
  'KafkaLogOptions.decode': memberOf('kafka'),
  'KafkaLogOptions.encode': memberOf('kafka'),
  'KafkaOauth.token': memberOf('kafkaOauth'),
}

/** The main methods, and those that take a handler as an argument. */
const methods = Object.entries({
  App: ['start', 'stop', 'submit', 'enqueue', 'query', 'watch'],
  AcceptOptions: ['send', 'cancel'],
  KeylessTable: ['key'],
  TableReader: ['get', 'find', 'count'],
  TableAppender: ['insert'],
  TableWriter: ['nextId', 'update', 'add', 'upsert', 'delete'],
  ReadDatabase: ['sql', 'run', 'selectIn'],
  Database: ['insertMany', 'updateMany', 'addMany', 'upsertMany', 'deleteIn'],
  TestApp: ['database', 'advance', 'replacePerform'],
  Locks: ['acquire', 'tryAcquire', 'using', 'semaphore'],
  Producer: ['publish'],
  Consumer: ['run', 'runBatch'],
  Inbox: ['once', 'onceBatch'],
  Cache: ['namespace'],
  Namespace: ['get', 'getSync', 'getMany', 'set', 'invalidate', 'invalidateTag', 'warm'],
  Coordinator: ['transaction'],
  Transaction: ['savepoint'],
  Orchestrator: ['start', 'wait'],
  SagaSteps: ['step', 'group'],
}).flatMap(([type, names]) => names.map((name) => `${type}.${name}`))

// The types in `dist/types` are the ones that an editor shows. Other packages are skipped, because reading them is slow.
const prelude = path.join(root, 'test/docs/doc-examples-prelude.ts')
const entries = [...entriesOf(root).values()]
const options: ts.CompilerOptions = { module: ts.ModuleKind.NodeNext, noLib: true, types: [] }
const host = ts.createCompilerHost(options, true)
const program = ts.createProgram([...entries, prelude], options, {
  ...host,
  getSourceFile: (name, ...rest) => (name.includes('/node_modules/') ? undefined : host.getSourceFile(name, ...rest)),
})
const checker = program.getTypeChecker()

const exportsOf = (file: string): ts.Symbol[] => checker.getExportsOfModule(moduleOf(program, file) as ts.Symbol)
const declarationsOf = (symbol: ts.Symbol): ts.Node[] => resolved(checker, symbol).declarations ?? []

/** Returns the values that an entry point exports. */
const valuesOf = (entry: string): ts.Symbol[] =>
  exportsOf(entry).filter(
    (symbol) =>
      resolved(checker, symbol).flags & ts.SymbolFlags.Value &&
      !symbol.declarations?.some((node) => ts.isTypeOnlyExportDeclaration(node)) &&
      declarationsOf(symbol).length > 0,
  )

const docOf = (node: ts.Node): string => ts.getJSDocCommentsAndTags(node).at(-1)?.getText() ?? ''

/** For an overload without a doc comment, an editor shows the comment of the first overload. */
const showsExample = (overloads: readonly ts.Node[]): boolean =>
  overloads.length > 0 && overloads.every((node) => (docOf(node) || docOf(overloads[0] as ts.Node)).includes('```ts'))

/** Returns a file's functions, types and members, with names such as 'command.run'. */
function namedNodesOf(parent: ts.Node, prefix = ''): (readonly [name: string, node: ts.Node])[] {
  const found: (readonly [string, ts.Node])[] = []
  parent.forEachChild((node) => {
    const own = ts.isParameter(node) ? undefined : (node as ts.NamedDeclaration).name?.getText()
    if (own !== undefined) found.push([prefix + own, node])
    found.push(...namedNodesOf(node, own === undefined ? prefix : `${prefix}${own}.`))
  })
  return found
}

const example = /^ *\* ```ts\n(.*?)^ *\* ```$/gms

/** Returns the examples of a source file as code, each on its own lines of the source, and the first line empty. */
function examplesOf({ name, text }: SourceFile): string {
  const named = namedNodesOf(ts.createSourceFile(name, text, ts.ScriptTarget.Latest, true))
  let [code, end] = ['', 0]
  for (const { 0: block, 1: body = '', index } of text.matchAll(example)) {
    const [owner = ''] = named.find(([, node]) => node.pos <= index && index < node.getStart()) ?? []
    const [opening, closing] = (frames[owner] ?? 'void (async () => { … })').split('…')
    code += `${text.slice(end, index).replace(/.+/g, '')}${opening}\n${body.replace(/^ *\*/gm, '')}${closing};`
    end = index + block.length
  }
  return code
}

/** Returns the imports for all examples, in one line. */
function imports(): string {
  const modules = new Map(exportsOf(prelude).map(({ name }) => [name, prelude]))
  for (const entry of entries) for (const { name } of valuesOf(entry)) modules.set(name, entry.replace(/\.d\.ts$/, '.js'))
  return [...modules].map(([name, file]) => `import { ${name} } from ${JSON.stringify(file)};`).join(' ')
}

test('every public function has an example', () => {
  const functions = entries.flatMap(valuesOf).filter((symbol) => checker.getTypeOfSymbol(symbol).getCallSignatures().length > 0)
  expect(functions.length).toBeGreaterThan(70)
  expect(functions.filter((symbol) => !showsExample(declarationsOf(symbol))).map(({ name }) => name)).toEqual([])
})

test('every handler and every main method has an example', () => {
  const declared = program.getSourceFiles().flatMap((file) => (file.isDeclarationFile ? namedNodesOf(file) : []))
  const overloadsOf = (wanted: string): ts.Node[] =>
    declared.flatMap(([name, node]) => (name === wanted && docOf(node) !== '' ? [node] : []))
  expect([...Object.keys(frames), ...methods].filter((name) => !showsExample(overloadsOf(name)))).toEqual([])
})

test('every example compiles', { timeout: 120_000 }, () => {
  const folder = mkdtempSync(path.join(tmpdir(), 'headrace-examples-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const firstLine = imports()
  const files = sources().filter(({ text }) => text.search(example) >= 0)
  expect(files.length).toBeGreaterThan(50)
  // A generated file has the path and the line numbers of its source, so the compiler's errors point to the doc comment.
  for (const file of files) {
    mkdirSync(path.dirname(path.join(folder, file.name)), { recursive: true })
    writeFileSync(path.join(folder, file.name), firstLine + examplesOf(file))
  }
  const compilerOptions = {
    typeRoots: [path.join(root, 'node_modules/@types')],
    verbatimModuleSyntax: false,
    rewriteRelativeImportExtensions: false,
  }
  const project = { extends: path.join(root, 'tsconfig.json'), compilerOptions, include: ['src'], exclude: [] }
  writeFileSync(path.join(folder, 'tsconfig.json'), JSON.stringify(project))
  writeFileSync(path.join(folder, 'package.json'), JSON.stringify({ type: 'module' }))

  const compiler = path.join(root, 'node_modules/typescript-7/bin/tsc')
  const { status, stdout, stderr } = spawnSync(process.execPath, [compiler, '--pretty', 'false'], { cwd: folder, encoding: 'utf8' })
  expect(stdout + stderr).toBe('')
  expect(status).toBe(0)
})
