// Keys and signatures. Both are deterministic, so a seed always gives the same bytes.

package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"math/big"
	"math/rand/v2"
)

// newKeys returns mostly keys of the fast types.
func newKeys() []crypto.Signer {
	source := rand.NewChaCha8([32]byte{})
	random := func(size int) []byte {
		content := make([]byte, size)
		must(source.Read(content))
		return content
	}
	onCurve := func(curve elliptic.Curve) crypto.Signer {
		scalar := random((curve.Params().BitSize + 7) / 8)
		scalar[0] = 0
		return must(ecdsa.ParseRawPrivateKey(curve, scalar))
	}
	keys := []crypto.Signer{onCurve(elliptic.P384()), onCurve(elliptic.P521())}
	for _, bits := range []int{1024, 1536, 2048} {
		keys = append(keys, rsaKey(nextPrime(random(bits/16)), nextPrime(random(bits/16))))
	}
	for range 15 {
		keys = append(keys, onCurve(elliptic.P256()), ed25519.NewKeyFromSeed(random(32)))
	}
	return keys
}

func nextPrime(start []byte) *big.Int {
	start[0] |= 0xc0
	number := new(big.Int).SetBytes(start)
	for !number.ProbablyPrime(0) {
		number.Add(number, big.NewInt(1))
	}
	return number
}

func rsaKey(p, q *big.Int) *rsa.PrivateKey {
	const exponent = 65537
	one := big.NewInt(1)
	totient := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	key := &rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).Mul(p, q), E: exponent},
		D:         new(big.Int).ModInverse(big.NewInt(exponent), totient),
		Primes:    []*big.Int{p, q},
	}
	key.Precompute()
	return key
}

// algorithm chooses a signature algorithm for the key, and returns its identifier and options.
func (g *generator) algorithm(key crypto.Signer) ([]byte, crypto.SignerOpts) {
	choice := g.IntN(3)
	hash := []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512}[choice]
	pkcs1 := func(arc int) []byte { return oid(1, 2, 840, 113549, 1, 1, arc) }
	switch key := key.(type) {
	case *ecdsa.PrivateKey:
		if g.varies(signatures) {
			return sequence(oid(1, 2, 840, 10045, 4, 1)), crypto.SHA1
		}
		parameters := when(g.varies(signatures), derNull)
		return sequence(oid(1, 2, 840, 10045, 4, 3, 2+choice), parameters), hash
	case *rsa.PrivateKey:
		parameters := when(!g.varies(signatures), derNull)
		if g.varies(signatures) {
			return sequence(pkcs1(5), parameters), crypto.SHA1
		}
		if g.oneIn(2) || key.Size() < 2*hash.Size()+2 {
			return sequence(pkcs1(11+choice), parameters), hash
		}
		salt := hash.Size()
		if g.varies(signatures) {
			salt = 24
		}
		digest := sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, 1+choice), parameters)
		mask := sequence(pkcs1(8), digest)
		pss := sequence(element(0xa0, digest), element(0xa1, mask), element(0xa2, integer(salt)))
		return sequence(pkcs1(10), pss), &rsa.PSSOptions{Hash: hash, SaltLength: salt}
	default:
		return sequence(oid(1, 3, 101, 112), when(g.varies(signatures), derNull)), crypto.Hash(0)
	}
}

func sign(key crypto.Signer, message []byte, options crypto.SignerOpts) []byte {
	if _, needsSalt := options.(*rsa.PSSOptions); needsSalt {
		return must(crypto.SignMessage(key, bytes.NewReader(make([]byte, 128)), message, options))
	}
	return must(crypto.SignMessage(key, nil, message, options))
}
