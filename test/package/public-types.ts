/**
 * Walks the type declarations of every entry point. Starts at the exported functions and classes, and visits every type
 * that a user passes to Headrace or receives from it.
 */
import path from 'node:path'
import ts from 'typescript'
import { entriesOf, isForeign, isPrivate, resolved } from '../compatibility/surface/declarations.ts'
import { root } from '../structure/tree.ts'

/** Whether a user passes a value of the type to Headrace, or receives the value from Headrace. */
type Direction = 'passed' | 'got'

export interface Findings {
  /**
   * The types that a user receives but that the compiler cannot name in the user's declaration files. Each value is the
   * chain of type names that leads to the type.
   */
  readonly unnamed: Map<string, readonly string[]>
  /** The optional members of user-supplied types that do not accept `undefined`. */
  readonly exact: Map<ts.Node, string>
  /** The names of all types that were visited. */
  readonly followed: Set<string>
  /** The names of the values that each entry point exports. */
  readonly values: Map<string, readonly string[]>
}

const options: ts.CompilerOptions = { module: ts.ModuleKind.NodeNext, noLib: true, types: [] }
const host: ts.CompilerHost = { ...ts.createCompilerHost(options), jsDocParsingMode: ts.JSDocParsingMode.ParseNone }

/** Inspects all public types. `closed` lists, for each direction, the names of the types whose members are not visited. */
export function publicTypes(closed: Readonly<Record<Direction, readonly string[]>>): Findings {
  const entries = entriesOf(root)
  // Skip the types of Node.js and of other packages, because reading them would take most of the time.
  const program = ts.createProgram([...entries.values()], options, {
    ...host,
    getSourceFile: (name, ...rest) => (name.includes('/node_modules/') ? undefined : host.getSourceFile(name, ...rest)),
  })
  const checker = program.getTypeChecker()
  const findings: Findings = { unnamed: new Map(), exact: new Map(), followed: new Set(), values: new Map() }
  const target = (symbol: ts.Symbol): ts.Symbol => resolved(checker, symbol)
  const moduleOf = (file: ts.SourceFile | undefined): ts.Symbol => checker.getSymbolAtLocation(file as ts.SourceFile) as ts.Symbol
  const exportsOf = (module: ts.Symbol): ts.Symbol[] => checker.getExportsOfModule(module).map(target)
  const offered = [...entries].map(([name, file]) => {
    const module = moduleOf(program.getSourceFile(file))
    return { name, module, symbols: exportsOf(module) }
  })
  const ofAny = new Set(offered.flatMap(({ symbols }) => symbols))
  /** The chain of type names that leads to the node currently being visited. */
  const typePath: string[] = []
  const seen = { passed: new Set<ts.Node>(), got: new Set<ts.Node>() }

  /**
   * `returnedBy` is the entry point whose function directly returns this type. That entry point must export the type,
   * because a program might not import any other entry point.
   */
  function follow(node: ts.Node | undefined, direction: Direction, returnedBy?: (typeof offered)[number]): void {
    if (node === undefined || isForeign(node) || (returnedBy === undefined && seen[direction].has(node))) return
    seen[direction].add(node)
    // Users can call a constructor only if an entry point exports the class as a value.
    if (isPrivate(node as ts.Declaration) || (ts.isConstructorDeclaration(node) && typePath.length > 0)) return
    if (direction === 'passed' && refusesUndefined(node)) findings.exact.set(node, `${placeOf(node)}: ${node.getText()}`)
    if (ts.isFunctionLike(node)) {
      for (const { type } of node.parameters) follow(type, direction === 'got' ? 'passed' : 'got')
      for (const { constraint } of node.typeParameters ?? []) follow(constraint, direction === 'got' ? 'passed' : 'got')
      follow(node.type, direction, returnedBy)
    } else if (
      ts.isTypeReferenceNode(node) ||
      ts.isExpressionWithTypeArguments(node) ||
      ts.isImportTypeNode(node) ||
      ts.isTypeQueryNode(node)
    ) {
      const name = ts.isTypeReferenceNode(node)
        ? node.typeName
        : ts.isImportTypeNode(node)
          ? node.qualifier
          : ts.isTypeQueryNode(node)
            ? node.exprName
            : node.expression
      const symbol = name && checker.getSymbolAtLocation(name)
      // In a declaration file, the compiler writes the name of a type but not the names of its base types. So a base type does
      // not need to be exported.
      const isNamed = !ts.isTypeQueryNode(node) && ts.findAncestor(node, ts.isHeritageClause) === undefined
      if (symbol !== undefined) followSymbol(target(symbol), direction, isNamed, returnedBy)
      for (const argument of node.typeArguments ?? []) follow(argument, direction, returnedBy)
    } else if (!ts.isTypeParameterDeclaration(node)) ts.forEachChild(node, (child) => follow(child, direction, returnedBy))
  }

  function followSymbol(symbol: ts.Symbol, direction: Direction, isNamed: boolean, returnedBy?: (typeof offered)[number]): void {
    for (const declaration of (symbol.declarations ?? []).filter((each) => !isForeign(each))) {
      if (ts.isTypeParameterDeclaration(declaration)) continue
      findings.followed.add(symbol.name)
      const isWrittenOut = ts.isTypeAliasDeclaration(declaration) && !exportsOf(moduleOf(declaration.getSourceFile())).includes(symbol)
      if (direction === 'got' && isNamed && !isWrittenOut && !(returnedBy?.symbols.includes(symbol) ?? ofAny.has(symbol)))
        findings.unnamed.set(`${returnedBy?.name ?? 'an entry'} must export ${symbol.name} of ${placeOf(declaration)}`, [...typePath])
      typePath.push(symbol.name)
      if (!closed[direction].includes(symbol.name)) follow(declaration, direction)
      typePath.pop()
    }
  }

  function refusesUndefined(node: ts.Node): boolean {
    if (ts.isTypeReferenceNode(node) || ts.isExpressionWithTypeArguments(node)) return node.getText().startsWith('Partial<')
    if (ts.isMethodSignature(node)) return node.questionToken !== undefined
    if (!(ts.isPropertySignature(node) || ts.isMappedTypeNode(node)) || node.type === undefined) return false
    if (node.questionToken === undefined || node.questionToken.kind === ts.SyntaxKind.MinusToken) return false
    const choices = ts.isUnionTypeNode(node.type) ? node.type.types : [node.type]
    return !choices.some(({ kind }) => kind === ts.SyntaxKind.UndefinedKeyword || kind === ts.SyntaxKind.UnknownKeyword)
  }

  for (const entry of offered) {
    const values = checker.getPropertiesOfType(checker.getTypeOfSymbol(entry.module))
    findings.values.set(
      entry.name,
      values.map(({ name }) => name),
    )
    for (const value of values)
      for (const declaration of target(value).declarations ?? []) {
        if (!ts.isClassDeclaration(declaration)) follow(declaration, 'got', entry)
        else if (!closed.got.includes(value.name)) follow(declaration, 'got')
        else follow(declaration.members.find(ts.isConstructorDeclaration), 'got')
      }
  }
  return findings
}

function placeOf(node: ts.Node): string {
  const owner = ts.findAncestor(node.parent, (each) => 'name' in each && ts.isSourceFile(each.parent)) as ts.NamedDeclaration | undefined
  return `${path.relative(root, node.getSourceFile().fileName)}${owner?.name === undefined ? '' : ` ${owner.name.getText()}`}`
}
