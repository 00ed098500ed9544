/**
 * Prints the types of a built package as a single text. The text lists the exports of each entry point, and all
 * declarations that are reachable from the entry points, without comments, private members, and the exports and members
 * that are marked as deprecated.
 *
 *   declare module 'released' { interface Lock { … } function createLocks(…): Locks }
 *   declare module 'released:headrace/lock' { export { createLocks, type Lock } from 'released' }
 *
 * The text is valid TypeScript, so one compiler can read both the text and the current types.
 */
import { readFileSync, realpathSync } from 'node:fs'
import { join } from 'node:path'
import ts from 'typescript'

export const entryPrefix = 'released:'

type Target = string | { readonly types: { readonly default: string } }

/** Returns the `.d.ts` file of each entry point, keyed by the name that users import. */
export function entriesOf(folder: string): Map<string, string> {
  const { name, exports } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8')) as {
    name: string
    exports: Record<string, Target>
  }
  return new Map(
    Object.entries(exports).flatMap(([path, target]) =>
      typeof target === 'string' ? [] : [[name + path.slice(1), join(folder, target.types.default)]],
    ),
  )
}

const options: ts.CompilerOptions = {
  target: ts.ScriptTarget.ES2025,
  lib: ['lib.es2025.d.ts', 'lib.esnext.disposable.d.ts'],
  module: ts.ModuleKind.NodeNext,
  types: ['node'],
  strict: true,
  noEmit: true,
}

/** Caches the parsed files from `node_modules`, because parsing them takes most of the time. */
const parsed = new Map<string, ts.SourceFile | undefined>()

/** Creates a TypeScript program from the entry points of a package, and optionally one more file that exists only in memory. */
export function programOf(folder: string, virtualFile: { readonly name: string; readonly text: string } | null = null): ts.Program {
  const host = ts.createCompilerHost(options)
  const read = host.getSourceFile
  host.jsDocParsingMode = ts.JSDocParsingMode.ParseNone
  host.getCurrentDirectory = () => folder
  // The types of other packages are compared by identity, and this package has two equal copies, one for each module format.
  host.realpath = (name) => realpathSync(name).replace(/(@standard-schema\/.*)\.d\.cts$/, '$1.d.ts')
  host.getSourceFile = (name, version) => {
    if (name === virtualFile?.name) return ts.createSourceFile(name, virtualFile.text, version)
    if (!name.includes('/node_modules/')) return read(name, version)
    if (!parsed.has(name)) parsed.set(name, read(name, version))
    return parsed.get(name)
  }
  return ts.createProgram([...entriesOf(folder).values(), ...(virtualFile === null ? [] : [virtualFile.name])], options, host)
}

export function moduleOf(program: ts.Program, file: string): ts.Symbol | undefined {
  const source = program.getSourceFile(file)
  return source && program.getTypeChecker().getSymbolAtLocation(source)
}

export const resolved = (checker: ts.TypeChecker, symbol: ts.Symbol): ts.Symbol =>
  symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol

/** Returns true if a program can use the export at run time. For example, `export type { AClass }` exports no value. */
export const isValueOf = (checker: ts.TypeChecker, module: ts.Symbol, name: string): boolean =>
  checker.getPropertiesOfType(checker.getTypeOfSymbol(module)).some((each) => each.name === name)

export const isForeign = (node: ts.Node): boolean => node.getSourceFile().fileName.includes('/node_modules/')

export function isPrivate(node: ts.Declaration): boolean {
  const name = ts.getNameOfDeclaration(node)
  return (name !== undefined && ts.isPrivateIdentifier(name)) || (ts.getCombinedModifierFlags(node) & ts.ModifierFlags.Private) !== 0
}

/** Reads the comments as text, because `programOf` does not parse them. */
const hasTag = (node: ts.Node, tag: string): boolean => node.getFullText().slice(0, node.getLeadingTriviaWidth()).includes(tag)
const isDeprecated = (node: ts.Node): boolean => hasTag(node, '@deprecated')

const statementOf = (node: ts.Node): ts.Node => (ts.isVariableDeclaration(node) ? node.parent.parent : node)

export function declarationsOf(folder: string): string {
  const program = programOf(folder)
  const checker = program.getTypeChecker()
  const names = new Map<ts.Symbol, string>()
  const imports = new Set<string>()

  /**
   * Returns a unique name for a symbol. Each source file has its own scope, but in the printed text all declarations
   * share one scope with the globals.
   */
  function nameOf(symbol: ts.Symbol): string {
    const isTaken = (name: string): boolean =>
      [...names.values()].includes(name) || checker.resolveName(name, undefined, ts.SymbolFlags.All, false) !== undefined
    let name = names.get(symbol)
    for (let count = 1; name === undefined; count++) {
      const candidate = count === 1 ? symbol.name : `${symbol.name}$${count}`
      if (!isTaken(candidate)) name = candidate
    }
    names.set(symbol, name)
    return name
  }

  function nameAt(node: ts.Identifier): string {
    const symbol = checker.getSymbolAtLocation(node)
    if (symbol === undefined) return node.text
    const target = resolved(checker, symbol)
    const declaration = target.declarations?.[0]
    if (declaration === undefined) return node.text
    if (!isForeign(declaration)) return ts.isSourceFile(statementOf(declaration).parent) ? nameOf(target) : node.text
    const imported = symbol.declarations?.[0]
    const from = imported && !isForeign(imported) ? ts.findAncestor(imported, ts.isImportDeclaration) : undefined
    if (imported === undefined || from === undefined) return node.text
    const name = nameOf(ts.isImportSpecifier(imported) && !target.name.includes('=') && target.name !== 'default' ? target : symbol)
    const clause = ts.isImportSpecifier(imported)
      ? `{ ${(imported.propertyName ?? imported.name).text} as ${name} }`.replace(`{ ${name} as `, '{ ')
      : `${ts.isNamespaceImport(imported) ? '* as ' : ''}${name}`
    imports.add(`import ${clause} from '${(from.moduleSpecifier as ts.StringLiteral).text}';`)
    return name
  }

  /**
   * Returns true if the name comes from an `import * as` of one of the package's own files. The printed text has no
   * separate files, so such a qualifier is dropped.
   */
  function isOwnModule(name: ts.Node): boolean {
    const symbol = checker.getSymbolAtLocation(name)
    const declaration = symbol && resolved(checker, symbol).declarations?.[0]
    return declaration !== undefined && ts.isSourceFile(declaration) && !isForeign(declaration)
  }

  const printer = ts.createPrinter({ removeComments: true })
  const { factory } = ts
  function visit(node: ts.Node): ts.Node | undefined {
    if (ts.isIdentifier(node)) return factory.createIdentifier(nameAt(node))
    if (ts.isQualifiedName(node) && isOwnModule(node.left)) return visit(node.right)
    if (ts.isPropertyAccessExpression(node) && isOwnModule(node.expression)) return visit(node.name)
    if (node.kind === ts.SyntaxKind.ExportKeyword || node.kind === ts.SyntaxKind.DeclareKeyword) return undefined
    // Drop private members, but keep a private constructor. Without it, the class would get an implicit public constructor.
    if (ts.isClassElement(node) && !ts.isConstructorDeclaration(node) && isPrivate(node)) return undefined
    if ((ts.isClassElement(node) || ts.isTypeElement(node)) && isDeprecated(node)) return undefined
    const copy = ts.visitEachChild(node, visit, undefined)
    if (!ts.isImportTypeNode(copy) || copy.qualifier === undefined || !copy.argument.getText().includes('./')) return copy
    return copy.isTypeOf
      ? factory.createTypeQueryNode(copy.qualifier, copy.typeArguments)
      : factory.createTypeReferenceNode(copy.qualifier, copy.typeArguments)
  }

  function print(statement: ts.Node): string {
    const text = printer.printNode(ts.EmitHint.Unspecified, visit(statement) as ts.Node, statement.getSourceFile())
    // Such a declaration compiles only with another version of a peer, such as Drizzle.
    return hasTag(statement, '@ts-ignore') ? `// @ts-ignore\n${text}` : text
  }

  /**
   * Returns the name of the package from which an entry point re-exports this type, or undefined if the export is
   * declared in this package.
   */
  function packageOf(symbol: ts.Symbol): string | undefined {
    const from = ts.findAncestor(symbol.declarations?.[0], ts.isExportDeclaration)?.moduleSpecifier as ts.StringLiteral | undefined
    if (from !== undefined && !from.text.startsWith('.')) return from.text
    const next = symbol.flags & ts.SymbolFlags.Alias ? checker.getImmediateAliasedSymbol(symbol) : undefined
    return next && packageOf(next)
  }

  /** The mark may be on the declaration, or on any re-export that leads to it. */
  function isDeprecatedExport(symbol: ts.Symbol): boolean {
    if (symbol.declarations?.every((node) => !isForeign(node) && isDeprecated(statementOf(node))) === true) return true
    const next = symbol.flags & ts.SymbolFlags.Alias ? checker.getImmediateAliasedSymbol(symbol) : undefined
    return next !== undefined && isDeprecatedExport(next)
  }

  const entries = [...entriesOf(folder)].flatMap(([entry, file]) => {
    const module = moduleOf(program, file)
    if (module === undefined) throw new Error(`${file} is missing: the package is not built.`)
    const symbols = checker.getExportsOfModule(module).filter((symbol) => !isDeprecatedExport(symbol))
    if (symbols.length === 0) return []
    const foreign = symbols.filter((symbol) => packageOf(symbol) !== undefined)
    const passedOn = foreign.map((symbol) => `export type { ${symbol.name} } from '${packageOf(symbol)}';`)
    const exported = symbols
      .filter((symbol) => !foreign.includes(symbol))
      .map((symbol) => {
        const name = nameOf(resolved(checker, symbol))
        return `${isValueOf(checker, module, symbol.name) ? '' : 'type '}${name}${name === symbol.name ? '' : ` as ${symbol.name}`},`
      })
    return moduleText(entryPrefix + entry, [
      'export {',
      ...exported.sort().map((line) => `  ${line}`),
      "} from 'released';",
      ...passedOn.sort(),
    ])
  })
  const declarations = new Map<string, string[]>()
  // Printing a declaration adds the declarations that it refers to to `names`, so this loop visits them too.
  for (const [symbol, name] of names) {
    const own = (symbol.declarations ?? []).filter((node) => !isForeign(node) && !ts.findAncestor(node, ts.isImportDeclaration))
    declarations.set(name, own.map(statementOf).map(print))
  }
  const lines = [...declarations.keys()].sort().flatMap((name) => (declarations.get(name) ?? []).flatMap((text) => text.split('\n')))
  const body = lines.map((line) => line.replace(/^(?: {4})+/, (indent) => indent.slice(indent.length / 2)))
  return [...entries, moduleText('released', [...[...imports].sort(), ...body])].join('')
}

const moduleText = (name: string, lines: readonly string[]): string =>
  `declare module '${name}' {\n${lines.map((line) => `  ${line}\n`).join('')}}\n`
